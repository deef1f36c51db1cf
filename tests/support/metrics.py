"""Every metric of strew, with its kind and the values of its labels."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass, field

from strew import __version__
from strew.net.encryption.datagram_cipher import DatagramFault
from strew.security.access.routes import ROUTES


@dataclass(frozen=True)
class Family:
    """What a metric is: its kind, and of each label the values it may have."""

    kind: str
    labels: dict[str, Container[str]] = field(default_factory=dict)
    tracker_only: bool = False


OPS = {row.op for row in ROUTES} | {"unknown"}
STATUSES = {str(status) for status in range(200, 600)}


class Artifacts:
    def __contains__(self, text: str) -> bool:
        return re.fullmatch("blake3:[0-9a-f]{64}", text) is not None


VERSION = {"version": {"1"}, "artifact": Artifacts()}

PODS: dict[str, Container[str]] = {"name": {"app"}, "state": {"mounted", "waiting"}, **VERSION}

QUOTAS = {"tokens", "nodes", "artifacts", "versions", "revocations"}

TABLE = {
    "strew_build_info": Family("gauge", {"version": {__version__}}),
    "strew_chunk_bytes_received": Family("counter", {"source": {"origin", "near", "far", "local"}}),
    "strew_chunk_bytes_sent": Family("counter"),
    "strew_chunk_bytes_saved": Family("counter"),
    "strew_site_bytes_received": Family("counter"),
    "strew_chunk_verify_failures": Family("counter"),
    "strew_door_source_bytes": Family("counter"),
    "strew_image_requests": Family("counter", {"result": {"shared", "private", "failed"}}),
    "strew_transfer_duration_seconds": Family("histogram"),
    "strew_transfers_active": Family("gauge"),
    "strew_transfers_paused": Family("gauge"),
    "strew_transfers_local": Family("gauge"),
    "strew_transfers_ended": Family("counter", {"result": {"done", "failed", "stopped"}}),
    "strew_upload_busy_ratio": Family("gauge"),
    "strew_neighbours": Family("gauge"),
    "strew_peer_bans": Family(
        "counter", {"reason": {"bad-chunks", "stalled", "breach", "duplicates"}}
    ),
    "strew_members": Family("gauge", {"state": {"alive", "suspect", "gone"}}),
    "strew_names_refused": Family(
        "counter", {"reason": {"unsigned", "untrusted", "older", "expired"}}
    ),
    "strew_commands_ended": Family("counter", {"result": {"done", "failed"}}),
    "strew_commands_failed": Family("gauge"),
    "strew_gossip_messages": Family(
        "counter", {"type": {"ping", "pingrequest", "ack", "nack", "tidings"}}
    ),
    "strew_dht_lookup_seconds": Family("summary"),
    "strew_datagrams_dropped": Family(
        "counter", {"reason": {fault.value for fault in DatagramFault}}
    ),
    "strew_rate_limit_wait_seconds": Family("counter"),
    "strew_store_bytes": Family("gauge", {"state": {"complete", "partial"}}),
    "strew_disk_free_bytes": Family("gauge", {"folder": {"data", "into"}}),
    "strew_disk_size_bytes": Family("gauge", {"folder": {"data", "into"}}),
    "strew_expiry_seconds": Family("gauge", {"what": {"certificate"}, "name": {"renews itself"}}),
    "strew_quota_used_ratio": Family("gauge", {"what": QUOTAS, "name": {""}}),
    "strew_certificate_trouble": Family("gauge"),
    "strew_event_loop_lag_seconds": Family("histogram"),
    "strew_tracker_requests": Family("counter", {"op": OPS, "code": STATUSES}),
    "strew_tracker_request_seconds": Family("histogram", {"op": OPS}),
    "strew_active_version_info": Family("gauge", {"name": {"app"}, **VERSION}),
    "strew_release_info": Family(
        "gauge", {"name": {"app"}, "wave": {"flat"}, **VERSION}, tracker_only=True
    ),
    "strew_release_machines": Family(
        "gauge",
        {"name": {"app"}, "state": {"done", "running", "failed", "pending", "away"}},
        tracker_only=True,
    ),
    "strew_rollout_stopped": Family("gauge", {"name": {"app"}}, tracker_only=True),
    "strew_volume_pods": Family("gauge", PODS),
    "strew_tracker_volume_pods": Family("gauge", PODS, tracker_only=True),
    "strew_tracker_nodes": Family("gauge", tracker_only=True),
    "strew_tracker_nodes_missing": Family("gauge", tracker_only=True),
    "strew_tracker_trackers_away": Family("gauge", tracker_only=True),
    "strew_tracker_nodes_away": Family("gauge", tracker_only=True),
    "strew_tracker_origin_copies": Family("gauge", tracker_only=True),
    "strew_tracker_database_up": Family("gauge", tracker_only=True),
    "strew_tracker_event_streams": Family("gauge", tracker_only=True),
}
"""By family, as Prometheus calls it: a counter's samples end in _total."""
