"""What both kinds of packages do on a machine, in sh, as root."""

UNITS = "strew-serve strew-node"

REMOVE_COMPILED = """\
find /usr/lib/strew -name __pycache__ -type d -prune -exec rm -rf {} +
"""

KEEP_SETTINGS_PRIVATE = """\
for settings in /etc/strew/serve.toml /etc/strew/node.toml; do
  if [ -f "$settings" ] && [ ! -L "$settings" ]; then
    chown strew:strew "$settings"
    chmod 600 "$settings"
  fi
done
"""
"""Settings may contain a join token. So only the user strew may read them, whoever wrote them."""

AFTER_INSTALLATION = f"""\
getent passwd strew >/dev/null ||
  useradd --system --user-group --no-create-home --home-dir /nonexistent \\
    --shell /usr/sbin/nologin strew
install -d -o strew -g strew -m 750 /etc/strew/tls
{KEEP_SETTINGS_PRIVATE}\
{REMOVE_COMPILED}\
/usr/lib/strew/bin/python -m compileall -q -j 0 /usr/lib/strew/lib/python3/site-packages || :
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
  systemctl --no-block try-restart {UNITS} || :
fi
"""
"""This script also runs after an upgrade, of strew or of Python."""

STOP = f"""\
if [ -d /run/systemd/system ]; then
  systemctl disable --now {UNITS} || :
fi
/usr/bin/strew mirror remove --quiet || :
"""
"""Container runtimes stop asking a port that another program may take."""

RELOAD = """\
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || :
fi
"""

PURGE = """\
for unit in strew-serve strew-node; do
  rm -rf "/var/lib/$unit" "/var/lib/private/$unit"
done
rm -rf /etc/strew
"""
"""A purge keeps the user strew: files that nodes put elsewhere belong to it."""
