"""Access control: who may do what, and how it is proved.

A fleet has one *authority*. A machine is a member if it has a certificate of that authority, and
everybody else has a token. An *issuer* has the authority's key: a tracker, or the first node of a
fleet without one. Only an issuer lets machines in, makes tokens, evicts and signs versions.

    party                      shows                                  may
    machine                    its certificate, got for a join token  read, and pass chunks on
    command with a token       the token, only to an issuer; to a     what its role and scope say
                               node, a certificate or a derived form
    command beside an issuer   that issuer's certificate, and         everything
                               admin.token
    holder of the fleet key    a certificate that it issues itself    join and publish
    holder of a ticket         the same                               read one artifact

Authorities differ only in where they come from. The first issuer makes one, or it follows from the
operator's fleet key or from a ticket, or the operator supplies it with hand-made certificates. A
fleet key therefore counts exactly as long as its authority does, and `strew lock` replaces that.

The certificate of a machine does not expire. Evictions and revocations are signed records that
every member keeps, so members need no issuer. Datagrams cannot show a certificate. They are
encrypted with a *shared key*, which only machines get, and which changes at each eviction.

The rules, and what is stored:

* `access` has the tables of routes and messages, tokens and their scopes, and the join exchange.
* `credentials` decides what a request's token or certificate allows; `vault` stores tokens.
* `certificates` has authorities, identities, evictions and TLS contexts; `fleet_key` is the secret
  of an operator or a ticket.
* `trust` has signed names. `key_files`, `trust_file` and `signed_records` store their keys and
  minimum versions.
* `audit` is the audit log.

What each party does with them:

* `commands` finds the credential of a command, and gets a starting process its first certificate.
* `members` keeps the certificate, the trusted keys and the shared key of a running process.
* `issuers` holds the authority and shares it with other trackers. It evicts, spreads revocations,
  learns of them after a restored backup, and ends a fleet key.

strew.api.server.gate applies `credentials` to each HTTP request, and strew.api.handlers has the
routes. strew.migrations.access converts a fleet that had no authority.
"""
