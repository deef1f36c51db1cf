"""The events and actions of the hash table (strew.discovery.dht.dht)."""

from strew.discovery.dht.contact import Address, Key
from strew.protocol.messages import Action, DatagramReceived, Event, Tick


class ContactNamed(Event, frozen=True, gc=False):
    """An address from another source, at which there may be a node of the hash table."""

    host: str
    port: int


class Provide(Event, frozen=True, gc=False):
    """This node has `key` and serves it at `port`: announce it from now on."""

    key: Key
    port: int


class Withdraw(Event, frozen=True, gc=False):
    """This node no longer has `key`. Its records expire within half an hour."""

    key: Key


class Find(Event, frozen=True, gc=False):
    """Search for providers of `key`. Ignored while such a search is running."""

    key: Key


class ProvidersFound(Action, frozen=True, gc=False):
    """New providers from a search. They may be gone, or be this node itself. The last action of a
    search has `done` set and no addresses."""

    key: Key
    addresses: tuple[Address, ...]
    done: bool


DhtEvent = Tick | DatagramReceived | ContactNamed | Provide | Withdraw | Find
