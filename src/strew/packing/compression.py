"""zstd, which is an optional part of Python 3.14. Without it, chunks travel as they are."""

import sys
from typing import Final

WITHOUT_ZSTD: Final = "this Python has no zstd, so files travel without compression and patches"
ZSTD_REMEDY: Final = "use a Python that was built with zstd's headers, such as Debian's libzstd-dev"

try:
    if sys.version_info >= (3, 14):
        from compression import zstd as zstd
    else:
        from backports import zstd as zstd
except ImportError:
    HAS_ZSTD = False
else:
    HAS_ZSTD = True
