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

* `access` has the tables of routes and messages, tokens and their scopes, and the join exchange.
* `credentials` decides what a request's token or certificate allows; `vault` stores tokens.
* `certificates` has authorities, identities, evictions and TLS contexts.
* `trust` has signed names. `key_files`, `trust_file` and `signed_records` store their keys and
  minimum versions.
* `audit` is the audit log.

strew.agent.trust keeps all this current in a running process, and strew.client.keyring finds the
credential of a command.
"""
