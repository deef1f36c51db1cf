"""The seam for randomness: `os.urandom`, from which `secrets`, `random` and `uuid` draw, gives each
process a stream that follows from the seed. So does OpenSSL, whose signatures vary in length."""

import _ssl
import contextlib
import ctypes
import os
import random
from collections.abc import Iterator
from functools import partialmethod
from typing import Any

from blake3 import blake3
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from tests.virtual.scheduler import Scheduler
from tests.virtual.threads import Replacements

_Fill = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)
_Status = ctypes.CFUNCTYPE(ctypes.c_int)


class _RandomMethod(ctypes.Structure):
    """RAND_METHOD of OpenSSL, see RAND_set_rand_method(3)."""

    _fields_ = (
        *(("seed", ctypes.c_void_p), ("bytes", _Fill), ("cleanup", ctypes.c_void_p)),
        *(("add", ctypes.c_void_p), ("pseudorand", _Fill), ("status", _Status)),
    )


def replacements(scheduler: Scheduler) -> Replacements:
    seed, made = random.Random.seed, ec.ECDSA.__init__

    def urandom(count: int) -> bytes:
        entropy = scheduler.current.process.entropy
        if count > 4096:  # this is much quicker
            return blake3(entropy.randbytes(32)).digest(count)
        return entropy.randbytes(count)

    def seed_from_stream(generator: random.Random, a: Any = None, version: int = 2) -> None:
        seed(generator, urandom(16) if a is None else a, version)

    def generate_key(curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(1 + int.from_bytes(urandom(curve.key_size // 8 - 1)), curve)

    def ecdsa(self: ec.ECDSA, algorithm: Any, *_: bool, **__: bool) -> None:
        made(self, algorithm, True)

    builders = (
        x509.CertificateBuilder,
        x509.CertificateRevocationListBuilder,
        x509.CertificateSigningRequestBuilder,
    )
    return {
        (os, "urandom"): urandom,
        (random, "_urandom"): urandom,
        (random.Random, "seed"): seed_from_stream,
        (ec, "generate_private_key"): generate_key,
        (ec.ECDSA, "__init__"): ecdsa,
        **{(each, "sign"): partialmethod(each.sign, ecdsa_deterministic=True) for each in builders},
    }


@contextlib.contextmanager
def seeded_generators() -> Iterator[None]:
    """Have the generator of the module `random`, and that of TLS, draw from `os.urandom`."""

    def fill(address: int, count: int) -> int:
        ctypes.memmove(address, os.urandom(count), count)
        return 1

    openssl = ctypes.CDLL(getattr(_ssl, "__file__", None))
    method = _RandomMethod(bytes=_Fill(fill), pseudorand=_Fill(fill), status=_Status(lambda: 1))
    before = random.getstate()
    random.seed(os.urandom(16))
    openssl.RAND_set_rand_method(ctypes.byref(method))
    try:
        yield
    finally:
        openssl.RAND_set_rand_method(None)
        random.setstate(before)
