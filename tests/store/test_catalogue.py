"""Reading the index while another thread changes it."""

from contextlib import closing

import pytest

from strew.errors import NotFoundError
from strew.store.disk import DiskStore
from strew.store.index.database import Index


def test_an_artifact_that_is_deleted_while_it_is_opened_is_not_found(tmp_path, monkeypatch):
    with closing(DiskStore(tmp_path)) as store:
        artifact = store.cache.add("content", b"bytes").id
    marks = Index.marks

    def after_deletion(index, wanted):
        index.delete(wanted)
        return marks(index, wanted)

    with closing(DiskStore(tmp_path)) as store:
        monkeypatch.setattr(Index, "marks", after_deletion)
        with pytest.raises(NotFoundError):
            store.bitfield(artifact)
