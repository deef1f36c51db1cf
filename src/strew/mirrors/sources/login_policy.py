"""Which logins of this machine a reading may use."""

from enum import Enum, auto


class LoginPolicy(Enum):
    PERSONAL = auto()
    """For a command: also those that other tools have saved in the user's home folder."""
    NAMED = auto()
    """For a service, which reads for others: those that its variables name, and the identity that
    a cloud gives to its machine."""
    ANONYMOUS = auto()
    """For a token with a scope: none. Nor may it find in a cache what a login has fetched."""
