"""Runs strew.client.copy.login.host on a host without strew, with the Python that is there. The
modules come through the login, and are never written to its disk."""

import marshal
import shlex
import zlib
from functools import cache
from importlib.machinery import SourceFileLoader
from importlib.util import MAGIC_NUMBER
from pathlib import Path
from typing import Final

import strew
from strew.client.copy.login.listed import MARSHAL_VERSION
from strew.client.copy.shells import SAY_BARE, Session

_BY_PACKAGE: Final = {
    "strew": "clocks errors protocol_number regexes",
    "strew.content": "path_patterns paths selection sizes",
    "strew.store.system": "folders identity linking linux mounts own_writes owners posix private "
    "room signatures temporary textfile",
    "strew.store.ingest": "own_folders",
    "strew.store.target": "hidden locks mark shared_lock",
    "strew.store.merge": "aside change_set marking merging messages metadata rules runs staging "
    "survey target_paths tree unfinished",
    "strew.client.copy": "order source",
    "strew.client.copy.login": "blocks channel encryption frames host host_limits listed "
    "stage_lock",
}

MODULES: Final = [
    f"{above}.{name}" for above, names in _BY_PACKAGE.items() for name in names.split()
]
"""All that the host imports of strew. They must run on Python 3.9, and import no other library."""

BYTECODE_HOSTS_MAX: Final = 8
"""Bytecode starts sooner than source, but has twice its size, which counts for many hosts."""

_NEEDS_BUNDLE: Final = 75


_START: Final = f"""\
import __future__, gc, marshal, os, sys
from importlib import machinery, util
gc.disable()
try:
    import _ctypes, _hashlib, zlib
    assert sys.platform == "linux"
    if sys.argv[1] == "tls":
        import ssl
        assert ssl.HAS_TLSv1_3
except (ImportError, AssertionError):
    sys.exit({_NEEDS_BUNDLE})
os.write(1, b'{{"type":"python","magic":"%s"}}\\n' % util.MAGIC_NUMBER.hex().encode())
read = sys.stdin.buffer.read
modules = marshal.loads(zlib.decompress(read(int.from_bytes(read(4), "big"))))
class Importer:
    def find_spec(self, name, *more):
        if name.partition(".")[0] == "strew":
            return machinery.ModuleSpec(name, self, is_package=name not in modules)
    def create_module(self, spec):
        return None
    def exec_module(self, module):
        code = modules.get(module.__name__, "")
        if isinstance(code, str):
            code = compile(code, module.__name__, "exec", __future__.annotations.compiler_flag)
        exec(code, vars(module))
sys.meta_path.insert(0, Importer())
from strew.client.copy.login.host import serve
result = serve(None)
os._exit(result if isinstance(result, int) else {_NEEDS_BUNDLE})
"""


def _script(*, needs_tls: bool) -> bytes:
    """The line for `sh`, which says `bare` if the host needs the bundle. After a failure the shell
    ends, as it would otherwise take unread data for commands."""
    return (
        "[ -t 0 ] || case $(python3 -V </dev/null 2>&1) in 'Python 3.9'*|'Python 3.'[1-9][0-9]*) "
        f"python3 -I -S -B -X utf8 -c {shlex.quote(_START)} {'tls' if needs_tls else 'plain'}; "
        f"status=$?; [ $status = {_NEEDS_BUNDLE} ] || exit $status; esac; "
    ).encode() + SAY_BARE


async def start(session: Session, number: int) -> bool:
    """Start the modules by a shell that waits for commands. Returns False if the host has no Python
    that fits. `number` counts the hosts before it. Raises StrewError if the connection fails."""
    session.send(_script(needs_tls=session.needs_tls))
    if (event := await session.event()).get("type") != "python":
        return False
    is_alike = event.get("magic") == MAGIC_NUMBER.hex()
    session.send(packed(as_bytecode=is_alike and number < BYTECODE_HOSTS_MAX))
    return True


@cache
def packed(*, as_bytecode: bool) -> bytes:
    """The modules, after their length. Another version of Python needs their source."""
    top, modules = Path(strew.__file__).parent.parent, dict[str, object]()
    for name in MODULES:
        loader = SourceFileLoader(name, f"{top.joinpath(*name.split('.'))}.py")
        modules[name] = loader.get_code(name) if as_bytecode else loader.get_source(name)
    data = zlib.compress(
        marshal.dumps(modules, marshal.version if as_bytecode else MARSHAL_VERSION), 1
    )
    return len(data).to_bytes(4, "big") + data
