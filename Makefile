# Everything here sets itself up: all it needs is make and a Python of 3.11 or newer.
#   make demo         real processes on loopback, every way of spreading a file in turn
#   make lab          real processes over shaped links, rivals beside them (Debian, root)
#   make quick        format, lint, types, layering, tests of the pure packages: about a minute
#   make test         format, lint, strict types, layering, tests: the one test command
#   make test-minimum the core of the tests with the oldest libraries that strew takes
#   make test-free-threaded  the tests of what threads share, in a Python without its lock
#   make test-compiled  the tests of the compiled modules, and the simulations, in compiled form
#   make test-guards  the long tests that guard users' files or SECURITY.md (Debian, root)
#   make test-seeds   185 seeded fleets with faults, releases and ten years, and a week of one
#   make soak         12,500 further seeds: some seconds of processor time each
#   make test-faults  what breaks real processes, sockets or disks, the long tests too
#   make test-cluster the Helm chart in a real Kubernetes cluster (Debian, root, micromamba)
#   make fuzz         every reader of bytes from outside under a fuzzer, FUZZ_SECONDS=60 each
#   make bench        what strew costs on this machine
#   make figures      measures and writes the tables of docs/performance.md (Debian, root)
#   make packages     an apt and a dnf repository in dist, for this machine's architecture
#   make compiled     strew and the simulator compiled in build/compiled, for PYTHONPATH
#   make fmt          formats and fixes what can be fixed
#   make clean        removes .venv and every cache

SHELL := /bin/sh
.SUFFIXES:
.DEFAULT_GOAL := help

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
# The pure packages (docs/architecture.md), without the tests there that open sockets or start strew.
QUICK_TESTS ?= tests/content tests/protocol tests/limits tests/telemetry tests/swarm \
	tests/discovery tests/node tests/security/access tests/security/trust tests/settings \
	tests/test_errors.py tests/test_fleet_key.py tests/repository/test_style.py \
	--ignore tests/discovery/dht/test_libtorrent.py --ignore tests/security/access/test_reading.py \
	--ignore tests/security/access/test_routes.py --ignore tests/security/access/test_wire.py
# The summary lists skipped tests with their reasons, then failures and errors.
PYTEST = $(BIN)/pytest -q -r sfE
# What uses each library: commands and processes, profile strict, metrics, traces, strew top.
MINIMUM_TESTS ?= tests/content tests/protocol tests/security tests/settings \
	tests/end_to_end/access/test_strict.py::test_push_get_and_status_work_as_ever \
	tests/agent/observe/test_metrics.py tests/agent/observe/test_tracing.py tests/cli/top/test_fullscreen.py \
	tests/csi/test_messages.py tests/cli/test_main.py --deselect \
	'tests/security/access/test_routes.py::test_every_route_admits_whom_its_row_names_and_nobody_else[serve'
# What runs in several threads at once: connections, storing chunks, and agents with payload threads.
THREAD_TESTS ?= tests/net/payload/test_payload_loops.py tests/net/links/test_peer.py \
	tests/agent/links/test_arrivals.py tests/agent/links/test_storing.py tests/agent/links/test_on_threads.py \
	tests/conformance/test_chunk_store.py
# Compiled modules check types at run time, and cannot be patched.
COMPILED_TESTS ?= tests/repository/in_compiled_form.py tests/swarm tests/node tests/net \
	tests/content/test_bitfield.py tests/agent/links/test_on_threads.py tests/agent/links/test_runs.py \
	tests/conformance/test_chunk_store.py $(SIMULATIONS)
# CI runs these only in compiled form, where they are quicker. test_sites.py patches the simulator.
SIMULATIONS := $(filter-out %/test_sites.py,$(wildcard tests/experiments/sim/test_*.py)) \
	tests/laws/test_scenario_laws.py tests/laws/test_site_laws.py tests/laws/test_trackerless_laws.py \
	tests/laws/test_swarm_laws.py $(wildcard tests/experiments/sim/baselines/test_*.py)
# What make compiles besides compiled-modules.txt.
SIMULATOR := $(patsubst %,strew_experiments/sim/%.py,world network peers)
# Tests use the seeds up to 12, and one seed cannot run twice at a time.
# Few seeds fill the disk of a node that has `keep`: 196 and 913 do. In 781 a repair cannot end.
SEEDS ?= 13-162,196,781,913
RELEASE_SEEDS ?= 1-21
LASTING_SEEDS ?= 1-12
SOAK_SEEDS ?= 163-10162
SOAK_RELEASE_SEEDS ?= 22-2021
SOAK_LASTING_SEEDS ?= 13-512
# Leave it empty to run fewer seeds.
MINIMUMS ?= --minimums
FLEETS = $(BIN)/python -m tests.fleets --jobs $$(getconf _NPROCESSORS_ONLN)
RELEASING = $(BIN)/python -m tests.fleets.releasing --jobs $$(getconf _NPROCESSORS_ONLN)
LASTING = $(BIN)/python -m tests.fleets.lasting --jobs $$(getconf _NPROCESSORS_ONLN)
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
# What 'strew lab' needs besides for the contenders cp, rsync and clush, and their long tests.
SSH_PACKAGES := openssh-server openssh-client rsync clustershell
SSH_TOOLS := sshd ssh rsync clush
# What else the tests of 'strew cp' compare it with, or have on their hosts.
COPY_PACKAGES := ansible-core busybox git openssl sudo
COPY_TOOLS := ansible-inventory busybox git openssl sudo
# What breaks processes, disks and clocks in the tests of faults.
FAULT_PACKAGES := strace faketime e2fsprogs mount systemd
FAULT_TOOLS := strace faketime mkfs.ext4 losetup systemd-analyze
# What compiles strew's modules.
COMPILER_PACKAGES := gcc libc6-dev python3-dev
COMPILER_TOOLS := gcc python3-config
# What makes packages, and what looks at them and installs them in the tests.
BUILD_PACKAGES := dpkg rpm
BUILD_TOOLS := dpkg-deb rpmbuild
INSTALL_PACKAGES := debootstrap mandoc
INSTALL_TOOLS := debootstrap mandoc
# What writes and signs the index of a repository.
INDEX_PACKAGES := apt-utils createrepo-c gpg gpg-agent
INDEX_TOOLS := apt-ftparchive createrepo_c gpg gpg-agent
# What sets up machines from that repository, in the long tests.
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

.PHONY: help demo lab lab-tools checks quick test test-minimum test-tools test-faults fuzz bench \
	test-cluster test-free-threaded packages package-tools fleet-tools compiled fmt clean \
	test-compiled test-bytecode compiler-tools test-guards test-seeds test-general-seeds \
	test-release-seeds test-lasting-seeds soak figures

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

$(VENV)/.tools-stamp: $(VENV)/.run-stamp
	@echo "adding the test tools"
	@$(PIP_INSTALL) --editable '.[dev,lab,top,otel,postgres,cloud,csi]'
	@touch $@

# The large programs that only some tests start.
$(VENV)/.dev-stamp: $(VENV)/.tools-stamp tests/support/programs.py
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
	$(DATABASE_TOOLS) $(CONTAINER_TOOLS) $(COMPILER_TOOLS) $(SSH_TOOLS) $(COPY_TOOLS)
test-tools: PACKAGES := $(LAB_PACKAGES) $(FAULT_PACKAGES) $(SIGHT_PACKAGES) $(BUILD_PACKAGES) \
	$(INSTALL_PACKAGES) $(DATABASE_PACKAGES) $(CONTAINER_PACKAGES) $(COMPILER_PACKAGES) \
	$(SSH_PACKAGES) $(COPY_PACKAGES)
test-tools: TO_UNPACK = $(UNPACKED)
test-faults: UNPACKED += dockerd:docker.io runc:runc
# For the system's own Python, whatever comes first on PATH.
compiler-tools: TOOLS := gcc /usr/bin/python3-config
compiler-tools: PACKAGES := $(COMPILER_PACKAGES) python3-venv
package-tools: TOOLS := $(BUILD_TOOLS) $(INDEX_TOOLS) $(COMPILER_TOOLS)
package-tools: PACKAGES := $(BUILD_PACKAGES) $(INDEX_PACKAGES) $(COMPILER_PACKAGES)
fleet-tools: TOOLS := $(INDEX_TOOLS) $(FLEET_TOOLS)
fleet-tools: PACKAGES := $(INDEX_PACKAGES) $(FLEET_PACKAGES)

# /usr/sbin is where Debian has ip and nginx, and not on everybody's PATH.
lab-tools test-tools compiler-tools package-tools fleet-tools:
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
	@set -e; PATH="$$PATH:/usr/sbin:build/debian/usr/bin:build/debian/usr/sbin"; missing=; \
	for pair in $(TO_UNPACK); do \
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

checks: $(VENV)/.tools-stamp
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports

quick: checks
	$(PYTEST) -n $(WORKERS) --dist worksteal -m 'not long and not faults' $(QUICK_TESTS) $(TEST_ARGS)

test: checks $(VENV)/.dev-stamp
	$(PYTEST) -n $(WORKERS) --dist worksteal -m 'not long' $(TEST_ARGS)

# Writes the bytecode of the tests and of what they import, which each worker would compile again.
# The tests themselves report what cannot be imported.
test-bytecode: $(VENV)/.tools-stamp
	@$(PYTEST) --collect-only >/dev/null || true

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

test-minimum: build/minimum/.stamp
	build/minimum/bin/python -m pytest -q -n $(WORKERS) --dist worksteal \
		-m 'not long and not faults' \
		$(MINIMUM_TESTS)

# Other builds of Python; without them their tests are skipped.
build/pythons/.stamp: $(VENV)/.dev-stamp tests/support/pythons.py
	@echo "setting up build/pythons with other builds of Python"
	@rm -rf build/pythons
	@$(BIN)/python -m tests.support.pythons
	@touch $@

test-free-threaded: build/pythons/.stamp
	build/pythons/free-threaded/bin/python -m pytest -q -m 'not long and not faults' $(THREAD_TESTS)

# The folder takes the place of src, for the processes that tests start too.
test-compiled: build/unoptimized/.stamp $(VENV)/.tools-stamp
	$(PYTEST) -n $(WORKERS) --dist worksteal -m 'not long and not patches' \
		-o pythonpath='build/unoptimized .' $(COMPILED_TESTS) $(TEST_ARGS)

# Slurm is only unpacked: its packages would add users and start services. The archive is known
# to apt once its lists are there.
build/slurm/.stamp: $(VENV)/.tools-stamp | test-tools
	@echo "unpacking Slurm into build/slurm"
	@$(SUDO) apt-get update -qq
	@$(BIN)/python -m tests.client.copy.slurm_cluster
	@touch $@

# tests/support/guards.py says which tests these are.
test-guards: $(VENV)/.dev-stamp test-tools build/slurm/.stamp
	$(PYTEST) -n $(WORKERS) --dist worksteal -m 'long and guards' $(TEST_ARGS)

test-seeds: test-general-seeds test-release-seeds test-lasting-seeds

test-general-seeds: $(VENV)/.tools-stamp
	$(FLEETS) --seeds $(SEEDS) $(MINIMUMS)

test-release-seeds: $(VENV)/.tools-stamp
	$(FLEETS) --seeds 0 --week suspended & week=$$!; \
		$(RELEASING) --seeds $(RELEASE_SEEDS) $(MINIMUMS); status=$$?; \
		wait $$week && exit $$status

test-lasting-seeds: $(VENV)/.tools-stamp
	$(LASTING) --seeds $(LASTING_SEEDS) $(MINIMUMS)

soak: $(VENV)/.tools-stamp
	$(FLEETS) --seeds $(SOAK_SEEDS); status=$$?; \
		$(RELEASING) --seeds $(SOAK_RELEASE_SEEDS) || status=$$?; \
		$(LASTING) --seeds $(SOAK_LASTING_SEEDS) && exit $$status

# Of each promise it prints what was measured beside it, last of all.
test-faults: $(VENV)/.dev-stamp test-tools fleet-tools lab-tools build/slurm/.stamp
	$(PYTEST) -m 'faults or long' $(TEST_ARGS)

# test-faults runs these too.
test-cluster: $(VENV)/.tools-stamp test-tools
	$(PYTEST) tests/cluster $(TEST_ARGS)

# The fuzzer has ready-made packages for x86_64 only.
fuzz: $(VENV)/.tools-stamp
	@$(BIN)/python -m fuzz --seconds $(FUZZ_SECONDS) $(FUZZ_ARGS)

bench: $(VENV)/.tools-stamp
	@$(BIN)/python -m bench $(BENCH_ARGS)

# strew as the README installs it. The extra only adds libtorrent.
build/figures/venv/.stamp: $(VENV)/.run-stamp hatch_build.py \
		$(shell find src -name __pycache__ -prune -o -print)
	@echo "installing strew into $(@D)"
	@$(BIN)/python -m venv --clear $(@D)
	@env -u PYTHONPATH -u STREW_COMPILE $(@D)/bin/python -m pip install -qq \
		--disable-pip-version-check -c constraints.txt '.[lab]'
	@touch $@

# FIGURES_ARGS=--trial runs each measurement in a tiny form, and writes nothing.
figures: build/figures/venv/.stamp lab-tools
	@$(SUDO) env -u PYTHONPATH build/figures/venv/bin/python -m bench.manual $(FIGURES_ARGS)

# PACKAGES_ARGS='--machine aarch64' makes those for another architecture, and
# PACKAGES_ARGS='--sign-with KEY' signs the repository with a key of GnuPG.
packages: $(VENV)/.run-stamp package-tools
	@$(BIN)/python -m packages $(PACKAGES_ARGS)

compiled: build/compiled/.stamp

# Both are built as a user's compiled wheel is. Without optimization, gcc takes a third of the time.
build/unoptimized/.stamp: export CFLAGS += -O0
build/compiled/.stamp build/unoptimized/.stamp: $(VENV)/.run-stamp hatch_build.py \
		compile_modules.py compiled-modules.txt $(shell find src -name '*.py')
	@echo "compiling strew into $(@D), which takes minutes"
	@rm -rf $(@D)
	@STREW_COMPILE=1 STREW_COMPILE_ALSO='$(SIMULATOR)' $(PIP_INSTALL) \
		--compile --no-deps --target $(@D) .
	@touch $@

fmt: $(VENV)/.tools-stamp
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

clean:
	rm -rf $(VENV) .mypy_cache .pytest_cache .ruff_cache .hypothesis .import_linter_cache build dist
	find src tests -name __pycache__ -type d -prune -exec rm -rf {} +
