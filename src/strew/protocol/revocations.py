"""The records that a tracker asks machines for when it starts (strew.agent.trust.revocations)."""

from strew.protocol.name_index import NameIndex

access_records = NameIndex.access_records
