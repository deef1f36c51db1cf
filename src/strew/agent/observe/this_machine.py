"""What this process says of the machine on which it runs."""

from __future__ import annotations

import asyncio
import os
import re
import socket
from typing import TYPE_CHECKING, Final

import msgspec

from strew import __version__
from strew.agent.fleet.reach import Reach
from strew.agent.observe.own_certificate import OwnCertificate
from strew.discovery.announce.protocol import NAME_CHARS_MAX, TRUSTED_KEYS_MAX, MachineFacts
from strew.protocol.publication import reason_text
from strew.regexes import regex
from strew.security.trust.policy import Trust
from strew.settings.settings import Settings
from strew.tasks import in_detached_thread

if TYPE_CHECKING:
    from strew.agent.observe.image_pulls import ImagePulls

_ODD: Final = regex(r"[^A-Za-z0-9._+-]", re.ASCII)


class ThisMachine:
    """Describes this machine. `facts` never waits for a disk: it has the disks read again in a
    thread, for the next call."""

    def __init__(
        self,
        settings: Settings,
        image_pulls: ImagePulls | None,
        trust: Trust,
        reach: Reach,
        certificate: OwnCertificate,
    ) -> None:
        self._certificate = certificate
        self._reach = reach
        self._trust = trust
        self._image_pulls = image_pulls if "oci" in settings.mirror else None
        self.apply(settings)
        self._facts = MachineFacts(
            name=_ODD.sub("", socket.gethostname())[:NAME_CHARS_MAX],
            version=_ODD.sub("", __version__)[:NAME_CHARS_MAX],
            wire="locked",
            certified=True,
            plain_payload=settings.plain_payload,
        )
        self._read_disks()
        self._reading: asyncio.Future[None] | None = None

    def apply(self, settings: Settings) -> None:
        """Take the folders from these settings."""
        self._folders = (settings.data, settings.into if settings.follow else None)

    def facts(self) -> MachineFacts:
        """Host name, version, addresses, fullest disk, mirror, trusted keys and certificate."""
        if self._reading is None or self._reading.done():
            self._reading = in_detached_thread(self._read_disks)
        images = self._image_pulls.state() if self._image_pulls is not None else ""
        keys = self._trust.key_ids
        is_listed = not self._trust.trusts_members and len(keys) <= TRUSTED_KEYS_MAX
        trouble = self._certificate.trouble()
        return msgspec.structs.replace(
            self._reach.added_to(self._facts),
            images=images,
            trusts=keys if is_listed else (),
            certificate_trouble=reason_text(trouble.problem) if trouble else "",
            hand_made_until_s=self._certificate.hand_made_until_s(),
        )

    def _read_disks(self) -> None:
        free_bytes, disk_bytes = 0, 0
        for folder in filter(None, self._folders):
            try:
                disk = os.statvfs(folder)
            except OSError:
                continue
            size, free = disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize
            if not disk_bytes or free * disk_bytes < free_bytes * size:
                free_bytes, disk_bytes = free, size
        self._facts = msgspec.structs.replace(
            self._facts, disk_bytes=disk_bytes, free_bytes=free_bytes
        )
