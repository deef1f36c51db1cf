"""The fixtures that these tests share with those of the store."""

from tests.store.shortcuts import no_flushes as no_flushes
from tests.store.shortcuts import no_other_processes as no_other_processes
