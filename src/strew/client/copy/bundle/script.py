"""What the `sh` of a host does with a bundle. It is POSIX, for dash, bash and busybox.

The sender calls one function at a time, and waits for its event: a shell reads ahead, so anything
more on its input could be lost. A function that fails ends the shell, which would otherwise take
the rest of an archive for commands.
"""

from typing import Final

FUNCTIONS: Final = r"""
say() { printf '{"type":"%s"%s}\n' "$1" "$2"; }
has() { command -v "$1" >/dev/null; }
give_up() { say unfit ",\"reason\":\"$1\""; exit 1; }

# leave: deletes the private folder, also if the sender has gone or does not read.
leave() {
  trap '' HUP INT TERM PIPE
  rm -rf "$own" &
  say deleting 2>/dev/null
  wait
}

own=
trap '[ -z "$own" ] || leave' EXIT
trap 'exit 1' HUP INT TERM PIPE

# look NAME PROGRAM: describes the host. A Python fits if it runs PROGRAM.
look() {
  python= lacks=
  for each in "$1" python3; do
    if "$each" -I -S -c "$2" </dev/null >/dev/null 2>&1; then python=$each; break; fi
  done
  for each in head sha256sum; do has $each || lacks=$each; done
  has python3 || for each in gzip tar; do has $each || lacks=$each; done
  libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)
  printf '{"type":"host","system":"%s","libc":"%s","python":"%s","lacks":"%s"}\n' \
    "$(uname -sm)" "$libc" "$python" "$lacks"
}

# is_safe FOLDER: whether no other user can rename what is in it, or a folder above it.
# In a user namespace, the owner of / is not 0.
is_safe() (
  set -f; above=$1; set -- $(ls -ldn /); owners=" 0 $3 $(id -u) "
  while :; do
    set -- $(ls -ldn "$above/")
    case $owners in *" $3 "*) ;; *) exit 1;; esac
    case $1 in ?????????[tT]*) ;; ?????w*|????????w*) exit 1;; esac
    [ -n "$above" ] || exit 0
    above=${above%/*}
  done
)

# has_space FOLDER KIB
has_space() (
  set -f; need=$2; set -- $(df -Pk "$1" | tail -n 1); ! [ "$4" -lt "$need" ]
)

# settle NAME KIB: makes the private folder, where there is space and programs may run.
settle() {
  for each in "$TMPDIR" /tmp /var/tmp "$XDG_RUNTIME_DIR" /dev/shm "$HOME"; do
    case $each in /*) each=$(cd -P "$each" && pwd -P) || continue;; *) continue;; esac
    case $each in *[:\;\$]*) continue;; esac  # the loader would read these as syntax
    is_safe "$each" && has_space "$each" "$2" && mkdir -m 700 "$each/$1" || continue
    own=$each/$1
    if true >"$own/trial" && chmod 700 "$own/trial" && "$own/trial"; then say settled; return; fi
    rm -rf "$own"; own=
  done </dev/null 2>/dev/null
  give_up folder
}

# is_right PART SHA256
is_right() {
  case $(sha256sum <"$own/$1.tgz") in "$2 "*) ;; *) return 1;; esac
}

unpack() {
  (
    cd "$own" && if has tar && has gzip; then gzip -dc "$1.tgz" | tar -xmf -
    else python3 -I -m tarfile -e "$1.tgz" .; fi
  ) </dev/null || give_up disk
  say unpacked
}

# take PART SHA256 BYTES: from the sender.
take() {
  say waiting
  head -c "$3" >"$own/$1.tgz" || give_up disk
  is_right "$1" "$2" || give_up digest
  unpack "$1"
}

# skip BYTES: padding, by which the sender times the login.
skip() {
  say waiting
  head -c "$1" >/dev/null || give_up disk
  say skipped
}

# read_port ADDRESS PORT PART
read_port() {
  if has bash && has timeout; then
    timeout 3 bash -c ': <"/dev/tcp/$0/$1"' "$1" "$2" &&
      timeout 45 bash -c 'exec <>"/dev/tcp/$0/$1" && echo "$2" >&0 && exec cat' "$@"
  elif has python3; then
    python3 -I -S -c 'import shutil, socket, sys
link = socket.create_connection(tuple(sys.argv[1:3]), 3)
link.sendall(sys.argv[3].encode() + b"\n")
shutil.copyfileobj(link.makefile("rb"), sys.stdout.buffer)' "$@"
  else
    echo "$3" | nc -w 3 "$1" "$2"
  fi
}

# fetch PART SHA256 BYTES ADDRESS PORT: from another host.
fetch() {
  { read_port "$4" "$5" "$1" | head -c "$3" >"$own/$1.tgz"; } </dev/null 2>/dev/null
  if is_right "$1" "$2"; then unpack "$1"; else say missed; fi
}

# start PORT ARGUMENTS: runs strew, which serves the parts. The shell stays, to delete the folder.
start() {
  set -- -I -S -B "$own/code" "$@"
  export STREW_DATA="$own/data"
  if [ -d "$own/libc" ]; then
    LD_PRELOAD= "$own/libc/loader" --library-path "$own/lib:$own/libc" \
      "$own/bin/python" -X utf8 "$@"
  elif [ -d "$own/bin" ]; then
    LD_LIBRARY_PATH=$own/lib "$own/bin/python" -X utf8 "$@"
  else
    LD_LIBRARY_PATH=$own/lib${LD_LIBRARY_PATH:+:$LD_LIBRARY_PATH} "$python" "$@"
  fi
  status=$?
  [ $status = 0 ] || say unfit ',"reason":"start"'
  exit $status
}
"""
