"""Clocks, randomness, threads and sockets each have one seam, which tests/virtual replaces. This
fails if strew goes round one."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.virtual.processes import OWN_STATE

SOURCE = Path(__file__).parents[2] / "src" / "strew"

SEAMS = {
    "clocks": r"time\.(time|monotonic|perf_counter|process_time|thread_time|clock_gettime)(_ns)?"
    r"|(datetime\.)?(datetime|date)\.(now|utcnow|today)|os\.times",
    "randomness": r"os\.getrandom|ssl\.RAND_bytes|uuid\.uuid1"
    r"|.*PrivateKey\.generate|.*\.generate_key",
    "threads": r"(_thread|multiprocessing)\..*|.*ProcessPoolExecutor|os\.fork",
    "sockets": r"_socket\..*|socket\.(fromfd|gethostby.*|getnameinfo)|select\.epoll"
    r"|selectors\.(Select|Poll|Epoll)Selector",
}
"""The ways round each seam. Clocks are read in strew.clocks, random bytes come from `os.urandom`,
threads from `threading`, and sockets from `socket.socket`."""

REPLACED = (
    r"time\.sleep|os\.(urandom|getpid)|secrets\.\w+|random\.\w+|threading\.(R?Lock|Condition|Event)"
    r"|queue\.SimpleQueue|socket\.(socket|socketpair|getaddrinfo|gethostname)|select\.poll"
)
"""These must be looked up when they are used: an import would keep the real ones."""

STATE = r"\{\}|\[\]|(set|dict|list|deque|BoundedMap|itertools\.count|weakref\.\w+)\(.*"

SHARED = {
    "_loops": "by process id",
    "_pools": "by event loop",
    "_running": "only keeps calls alive",
    "_descriptors": "numbers of descriptors, which no two processes share",
    "_owners": "gives each caller another number",
    "_borrowed": "of strew cp, which needs ssh and so has real tests",
}
"""The variables of modules that virtual processes may share, and why."""


def _dotted(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return f"{_dotted(node.value)}.{node.attr}"
    return getattr(node, "id", "")


def when_imported(node: ast.AST) -> Iterator[ast.AST]:
    """The parts of a module that are evaluated when it is imported, without annotations."""
    match node:
        case (
            ast.FunctionDef(args=given) | ast.AsyncFunctionDef(args=given) | ast.Lambda(args=given)
        ):
            parts = [*given.defaults, *given.kw_defaults]
        case ast.AnnAssign(value=value):
            parts = [value]
        case ast.Subscript(value=value):
            parts = [value]
        case _:
            yield node
            parts = list(ast.iter_child_nodes(node))
    for part in filter(None, parts):
        yield from when_imported(part)


def _is_replaced(name: str) -> bool:
    return name != "random.Random" and re.fullmatch(REPLACED, name) is not None  # the class stays


def breaches(text: str, path: str = "") -> Iterator[str]:
    tree, own = ast.parse(text), {name for _, name, _ in OWN_STATE}
    for node in ast.walk(tree):
        names = [_dotted(node)] if isinstance(node, ast.Attribute) else []
        if isinstance(node, ast.ImportFrom):
            names = [f"{node.module}.{alias.name}" for alias in node.names]
            yield from (f"{name} is imported" for name in names if _is_replaced(name))
        for seam, pattern in SEAMS.items():
            if names and path != f"{seam}.py":
                yield from (f"{n} goes round the {seam}" for n in names if re.fullmatch(pattern, n))
        if isinstance(node, ast.Global):
            yield from (f"{name} is not in OWN_STATE" for name in node.names if name not in own)
    for statement in tree.body:
        target = getattr(statement, "targets", [getattr(statement, "target", None)])[0]
        name = getattr(target, "id", "")
        if name in own or name in SHARED:
            continue
        if name.islower() and statement.value and re.fullmatch(STATE, ast.unparse(statement.value)):
            yield f"{name} is not in OWN_STATE"
        for node in when_imported(statement):
            if isinstance(node, ast.Attribute) and re.fullmatch(REPLACED, _dotted(node)):
                yield f"{ast.unparse(node)} is used during the import"


@pytest.mark.slow
def test_strew_goes_round_no_seam():
    paths = {str(path.relative_to(SOURCE)): path for path in SOURCE.rglob("*.py")}
    found = {name: list(breaches(path.read_text(), name)) for name, path in paths.items()}
    assert found and not {name: lines for name, lines in found.items() if lines}


@pytest.mark.parametrize(
    "text",
    [
        "def f(): return time.monotonic()",
        "from time import perf_counter",
        "def f(): return datetime.datetime.now(datetime.UTC)",
        "def f(): return Ed25519PrivateKey.generate()",
        "def f(): _thread.start_new_thread(g, ())",
        "def f(): return socket.gethostbyname('a')",
        "from os import urandom",
        "_rng = random.Random()",
        "def f(draw=os.urandom): ...",
        "class A:\n lock = threading.Lock()",
        "_seen: set[str] = set()",
        "def f():\n global count",
    ],
)
def test_the_check_sees_each_way_round(text):
    assert list(breaches(text))


def test_the_check_accepts_what_is_looked_up_late():
    assert not list(breaches("def f(s: socket.socket, now=clocks.unix_s): return os.urandom(1)"))
