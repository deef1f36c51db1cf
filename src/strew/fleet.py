"""The name of the fleet key in the Python API. Its code is in strew.security.fleet_key."""

from strew.security.fleet_key import FleetKey

__all__ = ["FleetKey"]
