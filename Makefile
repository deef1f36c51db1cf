# Everything here sets itself up: all it needs is make and a Python of 3.11 or newer.
#   make demo         real processes on loopback, every way of spreading a file in turn
#   make lab          real processes over shaped links, rivals beside them (Debian, root)
#   make test         static checks, quick tests and stories of fleets: minutes, for any user
#   make test-all     every test, fresh seeds and other Pythons: hours, or less with PACKAGE=store
#   make test-cluster the Helm chart in a real Kubernetes cluster (Debian, root)
#   make checks       only format, lint, types and layering
#   make fuzz         every reader of bytes from outside under a fuzzer, FUZZ_SECONDS=60 each
#   make bench        what strew costs on this machine
#   make figures      measures and writes the tables of docs/performance.md (Debian, root)
#   make packages     an apt and a dnf repository in dist, for this machine's architecture
#   make fmt          formats and fixes what can be fixed
#   make clean        removes .venv and every cache

SHELL := /bin/sh
.SUFFIXES:
.DEFAULT_GOAL := help

# Bytecode is written once, and only for what is imported: most modules of the tools never are.
unexport PYTHONDONTWRITEBYTECODE

VENV := .venv
BIN := $(VENV)/bin
# One more than two cores: many tests wait for the processes that they start.
WORKERS ?= 3
# With these and the set-up 'make demo' takes about a minute.
DEMO_ARGS ?= --size 32M --rate 16M
# With these three rounds of all contenders take about six minutes.
LAB_ARGS ?= --contender all --repeat 3
BENCH_ARGS ?=
FIGURES_ARGS ?=
TEST_ARGS ?=
# Folders of tests/ to which test-all is limited, such as 'store client/get'.
PACKAGE ?=
PYTEST = $(BIN)/pytest -q -n $(WORKERS) --dist worksteal
FUZZ_SECONDS ?= 60
FUZZ_ARGS ?=
PACKAGES_ARGS ?=

# A name on PATH is not yet an interpreter (version managers leave shims that only print an
# error), and Debian ships Python without ensurepip: the first that really can is taken.
PROBE := import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 11))
FIND_PYTHON = for name in $(PYTHON) python3.13 python3.12 python3.11 python3; do \
	if "$$name" -c '$(PROBE)' >/dev/null 2>&1; then echo "$$name"; break; fi; done
# The variables hold for what builds strew itself, too; -qq leaves errors only.
PIP_INSTALL = PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt \
	$(BIN)/python -m pip install -qq --disable-pip-version-check --no-warn-script-location

# System packages (Debian's names): what makes links, what measures them, and the rivals. The tests
# of the lab need them too.
LAB_PACKAGES := iproute2 iperf3 curl aria2 nginx-light netcat-openbsd skopeo iptables
LAB_TOOLS := ip iperf3 curl aria2c nginx nc skopeo iptables-restore
# What 'strew lab' needs besides for the contenders cp, rsync and clush, and their slow tests.
SSH_PACKAGES := openssh-server openssh-client rsync clustershell
SSH_TOOLS := sshd ssh rsync clush
# What else the tests of 'strew cp' compare it with, or have on their hosts.
COPY_PACKAGES := ansible-core busybox gcc libc6-dev git openssl sudo
COPY_TOOLS := ansible-inventory busybox gcc git openssl sudo
# What breaks processes, disks and clocks in the tests of faults.
FAULT_PACKAGES := strace faketime e2fsprogs mount systemd
FAULT_TOOLS := strace faketime mkfs.ext4 losetup systemd-analyze
# What makes packages, and what looks at them and installs them in the tests.
BUILD_PACKAGES := dpkg rpm
BUILD_TOOLS := dpkg-deb rpmbuild
INSTALL_PACKAGES := apt-utils debootstrap mandoc
INSTALL_TOOLS := apt-ftparchive debootstrap mandoc
# What writes and signs the index of a repository.
INDEX_PACKAGES := apt-utils createrepo-c gpg gpg-agent
INDEX_TOOLS := apt-ftparchive createrepo_c gpg gpg-agent
# What sets up machines from that repository, in the slow tests.
FLEET_PACKAGES := ansible-core dnf openssh-client systemd-container
FLEET_TOOLS := ansible-playbook dnf ssh systemd-nspawn
# What looks at the dashboard, and what scrapes the metrics.
SIGHT_PACKAGES := chromium chromium-headless-shell fonts-dejavu-core prometheus
SIGHT_TOOLS := chromium chromium-headless-shell prometheus promtool
# The server that trackers share; the tests start one of their own.
DATABASE_PACKAGES := postgresql pgbouncer
DATABASE_TOOLS := pg_createcluster pgbouncer
# What podman needs besides the libraries of skopeo.
CONTAINER_PACKAGES := conmon crun libsubid-dev
CONTAINER_TOOLS := conmon crun
# PROGRAM:PACKAGE. These are only unpacked, into build/debian: installing them would start services
# and replace the machine's own container runtime.
UNPACKED := docker-registry:docker-registry containerd:containerd podman:podman
SUDO := $(shell [ "$$(id -u)" -eq 0 ] || echo sudo)

.PHONY: help demo lab checks test test-setup test-guards test-seeds test-all test-cluster \
	test-programs system-python lab-tools test-tools package-tools fleet-tools unpacked-tools \
	fuzz bench figures packages fmt clean

help:
	@sed -n 's/^#   make/make/p' Makefile

# The virtual environment is made anew whenever what it is made from changes, so that nothing of
# an older set of versions is left in it. Without bytecode each command would start half a second
# later where Python may write none.
$(VENV)/.run-stamp: pyproject.toml constraints.txt Makefile
	@set -e; python="$$($(FIND_PYTHON))"; \
	if [ -z "$$python" ]; then \
		echo "make: no Python >= 3.11 with venv and ensurepip found;" \
			"install one (Debian: apt-get install python3-venv) or say make PYTHON=/path/to/it" >&2; \
		exit 1; \
	fi; \
	echo "installing strew and its libraries into $(VENV) ($$("$$python" -V)), about a minute"; \
	rm -rf $(VENV); \
	"$$python" -m venv $(VENV); \
	$(PIP_INSTALL) --editable .; \
	$(BIN)/python -m compileall -q src; \
	touch $@

# Collecting the tests writes their bytecode, which each worker would otherwise compile for itself.
# The tests themselves report what cannot be imported.
$(VENV)/.test-stamp: $(VENV)/.run-stamp
	@echo "adding the test tools"
	@$(PIP_INSTALL) --no-compile --editable '.[test,top,otel,postgres,cloud,csi]'
	@$(BIN)/pytest --tier quick --collect-only >/dev/null || true
	@touch $@

$(VENV)/.dev-stamp: $(VENV)/.test-stamp
	@echo "adding the large libraries that only some tests use"
	@$(PIP_INSTALL) --no-compile --editable '.[dev,lab]'
	@touch $@

$(VENV)/.programs-stamp: $(VENV)/.dev-stamp tests/support/programs.py
	@echo "adding the programs that tests start"
	@$(BIN)/python -m tests.support.programs
	@touch $@

$(VENV)/.lab-stamp: $(VENV)/.run-stamp
	@$(PIP_INSTALL) --editable '.[lab]'
	@touch $@

demo: $(VENV)/.run-stamp
	@$(BIN)/strew demo --strategy all $(DEMO_ARGS)

lab-tools: TOOLS := $(LAB_TOOLS) $(SSH_TOOLS)
lab-tools: PACKAGES := $(LAB_PACKAGES) $(SSH_PACKAGES)
test-tools: TOOLS := $(LAB_TOOLS) $(FAULT_TOOLS) $(SIGHT_TOOLS) $(BUILD_TOOLS) $(INSTALL_TOOLS) \
	$(DATABASE_TOOLS) $(CONTAINER_TOOLS) $(SSH_TOOLS) $(COPY_TOOLS)
test-tools: PACKAGES := $(LAB_PACKAGES) $(FAULT_PACKAGES) $(SIGHT_PACKAGES) $(BUILD_PACKAGES) \
	$(INSTALL_PACKAGES) $(DATABASE_PACKAGES) $(CONTAINER_PACKAGES) \
	$(SSH_PACKAGES) $(COPY_PACKAGES)
package-tools: TOOLS := $(BUILD_TOOLS) $(INDEX_TOOLS)
package-tools: PACKAGES := $(BUILD_PACKAGES) $(INDEX_PACKAGES)
fleet-tools: TOOLS := $(INDEX_TOOLS) $(FLEET_TOOLS)
fleet-tools: PACKAGES := $(INDEX_PACKAGES) $(FLEET_PACKAGES)

# /usr/sbin is where Debian has ip and nginx, and not on everybody's PATH.
lab-tools test-tools package-tools fleet-tools:
	@set -e; PATH="$$PATH:/usr/sbin:/sbin"; missing=; \
	for tool in $(TOOLS); do command -v $$tool >/dev/null 2>&1 || missing="$$missing $$tool"; done; \
	if [ -z "$$missing" ]; then exit 0; fi; \
	if ! command -v apt-get >/dev/null 2>&1; then \
		echo "make: not installed:$$missing; these are Debian's $(PACKAGES)" >&2; exit 1; \
	fi; \
	echo "installing system packages for$$missing"; \
	export DEBIAN_FRONTEND=noninteractive; \
	$(SUDO) apt-get update -qq; \
	$(SUDO) apt-get install -y -qq --no-install-recommends $(PACKAGES) >/dev/null

system-python:
	@/usr/bin/python3 -c '$(PROBE)' 2>/dev/null || { $(SUDO) apt-get update -qq && \
		$(SUDO) apt-get install -y -qq --no-install-recommends python3-venv >/dev/null; }

unpacked-tools:
	@set -e; PATH="$$PATH:/usr/sbin:build/debian/usr/bin:build/debian/usr/sbin"; missing=; \
	for pair in $(UNPACKED); do \
		command -v $${pair%:*} >/dev/null 2>&1 || missing="$$missing $${pair#*:}"; \
	done; \
	if [ -z "$$missing" ]; then exit 0; fi; \
	if ! command -v apt-get >/dev/null 2>&1; then \
		echo "make: not installed:$$missing" >&2; exit 1; \
	fi; \
	echo "unpacking$$missing into build/debian"; \
	mkdir -p build/debian; cd build/debian; \
	apt-get download -qq $$missing || { $(SUDO) apt-get update -qq; apt-get download -qq $$missing; }; \
	for file in *.deb; do dpkg-deb --extract $$file .; rm $$file; done

lab: $(VENV)/.lab-stamp lab-tools
	@$(SUDO) $(BIN)/strew lab $(LAB_ARGS)

checks: $(VENV)/.test-stamp
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports

test-setup: $(VENV)/.test-stamp

# The static checks use only one core, so they run beside the tests.
test: test-setup
	@$(MAKE) --no-print-directory checks >$(VENV)/checks.log 2>&1 & checks=$$!; \
	$(PYTEST) --tier quick --durations 5 $(TEST_ARGS); status=$$?; \
	if wait $$checks; then echo "the static checks passed"; exit $$status; fi; \
	cat $(VENV)/checks.log; exit 1

# What .ci/run adds to 'make test'.
test-programs: $(VENV)/.programs-stamp test-tools unpacked-tools

test-guards: test-programs
	$(PYTEST) --tier ci --durations 20 $(TEST_ARGS)

test-seeds: $(VENV)/.test-stamp
	$(BIN)/python -m tests.fleets --jobs 2 --seeds 13-24,196,781
	$(BIN)/python -m tests.fleets.releasing --jobs 2 --seeds 1-6
	$(BIN)/python -m tests.fleets.lasting --jobs 2 --seeds 1-2

# Without root it installs no system packages, and the tests that lack one are skipped.
test-all: UNPACKED += dockerd:docker.io runc:runc
test-all: checks $(VENV)/.programs-stamp build/minimum/.stamp build/pythons/.stamp \
		$(if $(SUDO),,test-programs fleet-tools build/slurm/.stamp)
	@$(BIN)/python -m tests.tiers.everything --workers $(WORKERS) $(PACKAGE)

# These tests need the whole machine, so they run one at a time. test-all includes them.
test-cluster: test-programs
	$(BIN)/pytest -q tests/cluster $(TEST_ARGS)

# Made anew whenever a minimum changes.
build/minimum/.stamp: $(VENV)/.run-stamp tests/support/minimum.py
	@echo "setting up build/minimum with the minimum of each dependency"
	@rm -rf build/minimum
	@$(BIN)/python -m venv build/minimum
	@$(BIN)/python -m tests.support.minimum >build/minimum/constraints.txt
	@PIP_CONSTRAINT=build/minimum/constraints.txt build/minimum/bin/python -m pip install -qq \
		--disable-pip-version-check --editable '.[top,otel,postgres,cloud,csi]' \
		greenlet hypothesis pytest pytest-asyncio pytest-timeout pytest-xdist structlog
	@touch $@

# Other builds of Python; without them their tests are skipped.
build/pythons/.stamp: $(VENV)/.dev-stamp tests/support/pythons.py
	@echo "setting up build/pythons with other builds of Python"
	@rm -rf build/pythons
	@$(BIN)/python -m tests.support.pythons
	@touch $@

# Slurm is only unpacked: its packages would add users and start services. The archive is known
# to apt once its lists are there.
build/slurm/.stamp: $(VENV)/.test-stamp | test-tools
	@echo "unpacking Slurm into build/slurm"
	@$(SUDO) apt-get update -qq
	@$(BIN)/python -m tests.client.copy.slurm_cluster
	@touch $@

# The fuzzer has ready-made packages for x86_64 only.
fuzz: $(VENV)/.dev-stamp
	@$(BIN)/python -m fuzz --seconds $(FUZZ_SECONDS) $(FUZZ_ARGS)

bench: $(VENV)/.dev-stamp
	@$(BIN)/python -m bench $(BENCH_ARGS)

# strew as the README installs it. The extra only adds libtorrent and py-spy.
build/figures/venv/.stamp: $(VENV)/.run-stamp hatch_build.py \
		$(shell find src -name __pycache__ -prune -o -print)
	@echo "installing strew into $(@D)"
	@$(BIN)/python -m venv --clear $(@D)
	@env -u PYTHONPATH $(@D)/bin/python -m pip install -qq \
		--disable-pip-version-check -c constraints.txt '.[lab]'
	@touch $@

# FIGURES_ARGS='fleets startup' measures only these sections of the page.
# FIGURES_ARGS=--trial runs each measurement in a tiny form, and writes nothing.
figures: build/figures/venv/.stamp lab-tools
	@$(SUDO) env -u PYTHONPATH build/figures/venv/bin/python -m bench.manual $(FIGURES_ARGS)

# PACKAGES_ARGS='--machine aarch64' makes those for another architecture, and
# PACKAGES_ARGS='--sign-with KEY' signs the repository with a key of GnuPG.
packages: $(VENV)/.run-stamp package-tools
	@$(BIN)/python -m packages $(PACKAGES_ARGS)

fmt: $(VENV)/.test-stamp
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

clean:
	rm -rf $(VENV) .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache build dist
	find src tests -name __pycache__ -type d -prune -exec rm -rf {} +
