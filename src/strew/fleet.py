"""The name of the fleet key in the Python API. Its code is in strew.fleet_key."""

from strew.fleet_key import FleetKey

__all__ = ["FleetKey"]
