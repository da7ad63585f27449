# `make run` and `make test` set up everything they need. `make` alone lists all commands.

# The first of these that is new enough. To choose another: make PYTHON=python3.12
PYTHON ?= $(shell for p in python3.11 python3.12 python3.13 python3.14 python3.15 python3; do \
	$$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$p && break; done)
BIN := .venv/bin
# The latest release.
RELEASE ?= e3d93521
# The releases that `make test-deb` upgrades. A plugin may need a directory that 0.4.0 did not create.
UPGRADED ?= 1c5f72d9 $(RELEASE)
# The newest Python that serfd supports. If it is empty, the stages that need it are left out.
NEWEST ?= $(or $(wildcard build/python/bin/python),python3.15)
# The folder with the newest releases of other programs, which .ci/run fills. Without it, their stage is left out.
NEWEST_PROGRAMS ?= $(wildcard $(CURDIR)/build/newest-programs/bin)
# Where the Debian package gets its Python libraries: `own` or `debian`.
LIBRARIES ?= own
VERSION = $(shell sed -n 's/^__version__ = "\(.*\)"/\1/p' serfd/__init__.py)
SPHINX = PYTHONPATH=. $(BIN)/python -m sphinx --quiet --fail-on-warning --conf-dir docs/site \
	--doctree-dir build/doctrees

# Tests that compute take all cores, up to eight. Tests that wait for real programs have stages of their own,
# and come first for the CPU, because a real failure detector takes a slow member for a dead one.
REPORT = --durations 5
COMPUTE = $(REPORT) -n logical --maxprocesses 8 --dist worksteal
WAIT = $(REPORT) -n 4 --dist loadfile
NO_PROGRAMS = not daemon and not interop and not long
FAST = -m "$(NO_PROGRAMS) and not slow and not series"
FEW_EXAMPLES = --hypothesis-profile fast
# `make check` and `make test` leave repetitions to `make ci`, which runs the same stages in full.
check test: export BRIEF = --brief $(FEW_EXAMPLES)
# `make test-all` leaves out the RELEASE's files that today's tests repeat. `make test-release` runs them too.
test-all: export CHANGED = --changed
# The files that use a mark. To collect all tests would take each of pytest's processes several seconds.
marked = $(sort $(shell grep -rlw --include 'test_*.py' 'mark\.$(1)' tests))
# Of those, the ones that are not marked `long` or `interop` as a whole.
short = $(shell grep -LE '^pytestmark = .*mark\.(long|interop)' $(call marked,$(1)))

# The stages, which scripts/stages runs in turn. Targets that are joined by + run at the same time, and so
# do the lanes that a / separates. `wheel` and `test-site` share a lane, because both build in dist.
# `newest` starts some real daemons, so it comes last in its lane, when the other lanes leave it the most CPU.
TEST_STAGES = test-fast+static test-daemons
CI_COMPUTING = test-fast+static test-slow test-regressions
OTHER_VERSIONS = lowest$(and $(NEWEST),+newest)
CI_WAITING = test-programs test-daemons
CI_STAGES = $(CI_COMPUTING)+$(OTHER_VERSIONS) / $(CI_WAITING)
ALL_STAGES = $(CI_COMPUTING) test-release-compute test-seeds $(OTHER_VERSIONS) \
	/ $(CI_WAITING) test-system test-systemd / wheel test-site test-release-wait
NIGHTLY_STAGES = test-series sim+sweep sweep-outages sweep-shop \
	lowest-rest$(and $(NEWEST),+newest-rest) $(and $(NEWEST_PROGRAMS),newest-programs)

# What `make ci` takes from the long tests. `make test-all` runs the others, or else `make test-nightly`.
REGRESSIONS = tests/lease_search tests/sim/test_regressions.py tests/sweep/test_regressions.py
PROGRAMS = tests/client/test_real_agents.py tests/system/test_pages.py tests/system/test_walk_through.py \
	$(patsubst %,tests/interop/test_%.py,consul dns foreign_command_lines http mixed_answers \
	mixed_encryption mixed_events mixed_membership reloaded_haproxy service_templates)
# The tests of the code that calls third-party packages, and of the code that differs between Pythons.
LIBRARY_TESTS = tests/checks tests/config tests/discovery tests/http tests/net tests/subprocesses \
	tests/host/loading/test_checking.py tests/host/delivery/test_journal.py tests/host/api/test_specs.py \
	tests/plugins/test_metrics_plugin.py tests/plugins/test_template.py tests/plugins/test_template_limits.py \
	tests/rpc/test_messages.py tests/rpc/test_request_buffer.py tests/rpc/test_tls.py tests/serf/test_patterns.py \
	tests/wire/test_golden.py tests/wire/test_gomsgpack.py tests/wire/test_sealing.py \
	tests/test_library_faults.py tests/test_tx.py \
	tests/plugins/test_runner.py::test_a_crontab_entry_follows_the_clocks_of_its_time_zone
PYTHON_TESTS = tests/host/child tests/http tests/net tests/subprocesses tests/client/test_aio.py \
	tests/client/test_tls.py tests/ctl/test_invocation.py tests/host/loading/test_hook_caller.py \
	tests/host/interpreter tests/system/test_plugin_workers.py \
	tests/system/test_plugin_logging.py tests/storage/test_outdated_files.py tests/testing/test_own_clock.py \
	tests/test_aio.py tests/test_text.py tests/test_user_files.py \
	tests/ctl/commands/test_plugin_try.py::test_no_line_has_the_secret_that_a_hook_or_its_thread_raises
# The tests that give other programs our templates, or configurations from the manual.
CONFIGURATION_TESTS = $(patsubst %,tests/interop/test_%.py,alertmanager ansible dns http keepalived load_balancers \
	prometheus redis reloaded_haproxy service_templates verified_reloads)

# .ci/run puts the programs here that Debian lacks, or that must not be installed.
export PATH := $(PATH):/lib/systemd:$(CURDIR)/build/programs/bin:$(CURDIR)/build/resolved/lib/systemd:$(CURDIR)/build/resolved/usr/lib/systemd

# Some containers set this. Then every run of pytest would compile all tests again.
unexport PYTHONDONTWRITEBYTECODE

# Simulated daemons store their files with fsync, and on a disk a test spends up to half its time waiting
# for that. Tests also run programs from their folders, which a container's /dev/shm does not allow.
IN_MEMORY := $(shell findmnt --noheadings --output OPTIONS /dev/shm 2>/dev/null | grep -q noexec || \
	{ test -w /dev/shm && echo /dev/shm; })
check test-fast test-slow test-regressions test-series test-release-compute test-release-series sweep sweep-outages \
	sweep-shop lowest lowest-rest newest newest-rest: export TMPDIR := $(or $(TMPDIR),$(IN_MEMORY),/tmp)

# The order of sets is the same in every run of the tests.
test-%: export PYTHONHASHSEED = 1
check lowest lowest-rest newest newest-rest: export PYTHONHASHSEED = 1

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help run demo test test-system test-systemd test-series check lowest newest lock format reference docs man sim sim-nightly \
	sweep sweep-outages sweep-shop lease-search experiments mutants bench bench-release storm nemesis soak fuzz wheel deb test-deb test-container release ci clean \
	test-all test-nightly compiled test-fast test-daemons test-slow test-regressions test-programs lowest-rest newest-rest \
	test-seeds test-release test-release-compute test-release-series test-release-wait static formatted lint types \
	newest-programs coverage coverage-report

# Files that are built from the same commit are equal.
deb release: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || date +%s)

EVERYDAY = run demo check format test ci test-all reference docs clean
COMMANDS = $(shell sed -n 's/^\([a-z-]*\):.*  [\#][\#] .*/\1/p' Makefile)
describe = for name in $(1); do sed -n "s/^$$name:.*\#\# /  make $$name\t/p" Makefile; done | expand -t 23

help:  ## list these commands
	@echo 'Everyday commands:'
	@$(call describe,$(EVERYDAY))
	@printf '\nFurther tests, measurements and packages:\n'
	@$(call describe,$(filter-out help $(EVERYDAY),$(COMMANDS)))

run: .venv/run  ## start a daemon from conf/serfd.toml, with the plugins in plugins.d; Ctrl-C leaves the cluster and ends it
	@mkdir -p plugins.d
	@exec $(BIN)/serfd --config conf/serfd.toml --drop-in-dir plugins.d

demo: .venv/run  ## three daemons on loopback: join, fail, leave; LIVE=1 continues, to be watched in a browser
	@exec $(BIN)/python -m scripts.demo $(if $(LIVE),--live)

check: static  ## format, lint, types and the fast tests: what you run all day
	$(BIN)/pytest $(COMPUTE) $(FAST) $(BRIEF)

test: .venv/dev  ## format, lint, types, the fast tests, and the short ones of real daemons
	@scripts/stages $(TEST_STAGES)

ci: compiled  ## what .ci/run runs: the same with all cases, slow tests, regressions, other versions, some real programs
	@scripts/stages $(CI_STAGES)

test-all: compiled  ## every test; needs root, and the programs that .ci/run installs
	@SERFD_INTEROP=required scripts/stages $(ALL_STAGES)

test-nightly: .venv/dev  ## the tests again, with further seeds and with other versions of Python and packages
	@scripts/stages $(NIGHTLY_STAGES)

# Otherwise each of the processes that start together would compile all tests.
compiled: .venv/dev
	@$(BIN)/pytest --collect-only --quiet --quiet | tail -n 1

test-fast: .venv/dev
	$(BIN)/pytest $(COMPUTE) $(FAST) $(BRIEF)

test-daemons: .venv/dev
	@$(BIN)/pytest $(WAIT) -m "daemon and not interop and not long and not series" $(BRIEF) $(MEASURED) $(call short,daemon)

test-slow: .venv/dev
	$(BIN)/pytest $(COMPUTE) -m "slow and $(NO_PROGRAMS) and not series"

test-regressions: .venv/dev
	$(BIN)/pytest $(COMPUTE) -m series $(REGRESSIONS)

test-programs: .venv/dev
	$(BIN)/pytest $(WAIT) -m "interop or long" $(PROGRAMS)

test-series: .venv/dev  ## the further seeds of simulated clusters
	$(BIN)/pytest $(COMPUTE) -m series $(REGRESSIONS:%=--ignore %)

test-seeds:
	$(MAKE) sim SEEDS=50
	$(MAKE) sweep SEEDS=20
	$(MAKE) sweep-outages SEEDS=10
	$(MAKE) sweep-shop SEEDS=10

test-system: .venv/dev  ## the long system tests, and those beside other programs, that `make ci` leaves out
	$(BIN)/pytest $(WAIT) -m "interop or long" $(PROGRAMS:%=--ignore %) --ignore tests/systemd

test-release: .venv/dev  ## all of the RELEASE's tests of public behaviour against today's code
	@scripts/stages test-release-compute test-release-series / test-release-wait

test-release-compute: .venv/dev
	$(BIN)/python -m tests.releases.last_release $(RELEASE) $(CHANGED) $(COMPUTE) -m "$(NO_PROGRAMS) and not series"

test-release-series: .venv/dev
	$(BIN)/python -m tests.releases.last_release $(RELEASE) $(COMPUTE) -m "$(NO_PROGRAMS) and series"

test-release-wait: .venv/dev
	$(BIN)/python -m tests.releases.last_release $(RELEASE) $(CHANGED) $(WAIT) -m "not ($(NO_PROGRAMS))"

test-systemd: .venv/dev  ## the tests of the service under a real systemd, in containers; needs root
	SERFD_INTEROP=required $(BIN)/pytest $(REPORT) tests/systemd  # one process, which installs serfd once

# The measurement slows the code, so a test of time or memory may fail. The report is written anyway.
coverage coverage-report: export SERFD_ROOT = $(CURDIR)
coverage coverage-report: export COVERAGE_RCFILE = $(CURDIR)/tests/coverage.toml
coverage: .venv/dev  ## the branch coverage of test-fast, test-slow and test-daemons, including their daemons
	rm -rf build/coverage
	-COVERAGE_PROCESS_START="$$COVERAGE_RCFILE" MEASURED="-o pythonpath=. -p tests.measured_daemons" \
		scripts/stages test-fast test-slow / test-daemons
	@$(MAKE) --no-print-directory coverage-report

# Also reports a run that was ended with Ctrl-C.
coverage-report: .venv/dev
	$(BIN)/coverage report
	$(BIN)/coverage html

lowest: .venv-lowest/dev  ## the tests that touch third-party packages, with their lowest allowed versions
	.venv-lowest/bin/pytest $(REPORT) $(FEW_EXAMPLES) -m "$(NO_PROGRAMS) and not series" $(LIBRARY_TESTS)

lowest-rest: .venv-lowest/dev
	.venv-lowest/bin/pytest $(REPORT) $(FEW_EXAMPLES) -m "$(NO_PROGRAMS) and not series" \
		$(LIBRARY_TESTS:%=--deselect %) --ignore tests/sim --ignore tests/test_site.py
	.venv-lowest/bin/pytest $(REPORT) tests/system/test_rpc_ways.py tests/system/test_plugins.py

newest: .venv-newest/dev  ## the tests of what differs between Pythons, on another one: make newest NEWEST=python3.15
	.venv-newest/bin/pytest $(REPORT) $(FEW_EXAMPLES) -m "not interop and not long and not series" $(PYTHON_TESTS)

newest-rest: .venv-newest/dev
	.venv-newest/bin/pytest $(REPORT) $(FEW_EXAMPLES) $(FAST) $(PYTHON_TESTS:%=--deselect %) --ignore tests/test_site.py
	.venv-newest/bin/pytest $(REPORT) -m daemon tests/system/test_plugin*.py tests/host

newest-programs: .venv/dev  ## our templates and the manual's configurations, with the programs in NEWEST_PROGRAMS=folder
	$(if $(NEWEST_PROGRAMS),,$(error name a folder with programs in NEWEST_PROGRAMS, or let .ci/run install them))
	PATH="$(abspath $(NEWEST_PROGRAMS)):$$PATH" $(BIN)/pytest $(WAIT) $(CONFIGURATION_TESTS)

lock: .venv/dev  ## update the versions in packaging/requirements.txt
	$(BIN)/pip install --quiet uv
	$(BIN)/uv pip compile --quiet --universal --generate-hashes --upgrade --python-version 3.11 \
		--extra cron --extra grpc --extra metrics --extra patterns --extra template --extra tls \
		--custom-compile-command "make lock" --output-file packaging/requirements.txt pyproject.toml

format: .venv/dev  ## format the code and apply ruff's automatic fixes
	$(BIN)/ruff check --fix-only --quiet .
	$(BIN)/ruff format .

reference: .venv/dev  ## rewrite the pages of docs/ that are generated from the code
	$(BIN)/python -m scripts.generated_pages

docs: .venv/docs  ## build the documentation site, build/site/index.html
	$(SPHINX) -b html . build/site

man: .venv/docs  ## build the man pages, build/man
	$(SPHINX) -b man . build/man

sim: .venv/dev  ## run SEEDS=200 simulated clusters and 10 scripted runs, or repeat one cluster with SEED=4711
	$(BIN)/python -m serfd.sim $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),200))
	$(if $(SEED),,$(BIN)/python -m serfd.sim --scenario scripted-run --seeds 10)

sim-nightly:  ## run 10,000 simulated clusters; takes over an hour of CPU
	@$(MAKE) sim SEEDS=10000

sweep: .venv/dev  ## the bundled plugins in SEEDS=100 (or 1-5000) simulated clusters; SEED=4711 shows one run
	$(BIN)/python -m tests.sweep $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),100))

sweep-outages: .venv/dev  ## alerts and status -all during real outages, in SEEDS=30 simulated clusters; SEED=14 shows one run
	$(BIN)/python -m tests.sweep --outages $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),30))

sweep-shop: .venv/dev  ## whether the example site serves after its faults, in SEEDS=30 simulated clusters; SEED=14 shows one run
	$(BIN)/python -m tests.sweep --shop $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),30))

lease-search: .venv/dev  ## every placement of two faults on three voters of a lease
	$(BIN)/python -m tests.lease_search

experiments: .venv/dev  ## repeat the experiments of the papers on gossip, for docs/internals/experiments.md
	$(BIN)/python -m scripts.experiments

mutants: .venv/dev  ## break the protocol's rules one by one, or only MUTANT=name: does the simulator notice?
	$(BIN)/python -m scripts.mutants $(MUTANT)

bench: .venv/dev  ## measure an installed serfd beside Serf; another benchmark: BENCH=services
	$(BIN)/python -m venv --clear build/bench
	build/bench/bin/pip install --quiet '.[metrics,template]'
	SERFD_BIN="$(CURDIR)/build/bench/bin" $(BIN)/python bench/$(or $(BENCH),compare).py $(ARGS)

# Each of the two installations may take two minutes and the measurements fifteen, so this ends within twenty.
bench-release: .venv/dev  ## measure an installed serfd beside the RELEASE=commit; fails if a row is worse or undecided
	rm -rf build/release && mkdir -p build/release/source
	git archive $(RELEASE) | tar --extract --directory build/release/source
	$(BIN)/python -m venv build/release/earlier
	timeout 2m build/release/earlier/bin/pip install --quiet 'build/release/source[metrics,template]'
	$(BIN)/python -m venv build/release/current
	timeout 2m build/release/current/bin/pip install --quiet '.[metrics,template]'
	SERFD_BIN="$(CURDIR)/build/release/current/bin" $(BIN)/python bench/beside_release.py build/release/earlier/bin $(ARGS)

storm: .venv/dev  ## attack real daemons for MINUTES=10, then as long with encryption
	$(BIN)/python -m tests.system.storm $(if $(MINUTES),--minutes $(MINUTES))

nemesis: .venv/dev  ## random faults for a real cluster for MINUTES=60; repeat them with SEED=4711
	$(BIN)/python -m tests.system.nemesis $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED))

soak: .venv/dev  ## run daemons for MINUTES=120 while instances, deploys and members come and go, and measure growth
	$(BIN)/python -m tests.system.soak $(if $(MINUTES),--minutes $(MINUTES))

fuzz: .venv/dev  ## feed all decoders with damaged input for MINUTES=10, guided by coverage
	$(BIN)/pip install --quiet atheris
	$(BIN)/python -m tests.fuzz $(if $(MINUTES),--minutes $(MINUTES))

wheel: .venv/run  ## build the wheels of serfd and serfd-client, and test each in an empty environment
	rm -rf dist build/no\ extras build/client
	$(BIN)/pip wheel --quiet --no-deps --wheel-dir dist . ./client
	# The programs must start from a path with a space, and patterns must work without extras.
	$(BIN)/python -m venv build/no\ extras
	build/no\ extras/bin/pip install --quiet dist/serfd-*.whl
	# -event-handler needs a bundled plugin, so this checks that the wheel contains them.
	build/no\ extras/bin/serfd --check --config conf/serfd.toml -event-handler true
	# The wheel must also contain the example configuration and the unit.
	cd build && no\ extras/bin/serfd --example-config | cmp - ../conf/serfd.toml
	cd build && no\ extras/bin/serfd --print-unit | grep -q '^ExecStart=".*build/no extras/bin/serfd" '
	build/no\ extras/bin/serfctl version
	build/no\ extras/bin/python -I -c 'from serfd.hooks import matcher; assert matcher("a.*", whole=True)("ab")'
	# The versions in the lock file must be installable and compatible with the wheel.
	build/no\ extras/bin/pip install --quiet --require-hashes -r packaging/requirements.txt
	build/no\ extras/bin/pip check
	# The client must work without serfd.
	$(BIN)/python -m venv build/client
	build/client/bin/pip install --quiet dist/serfd_client-*.whl
	cd build && client/bin/python -W error -c 'import serfd_client.aio; serfd_client.connect'

deb: man  ## build the Debian package in dist; LIBRARIES=debian uses those of Debian 13; needs debhelper
	rm -rf build/deb
	$(BIN)/pip install --quiet uv
	$(BIN)/uv build --quiet --out-dir build/deb
	cd build/deb && tar --extract --one-top-level=serfd --strip-components=1 --file serfd-*.tar.gz
	cp -r packaging/debian build/deb/serfd/debian
	$(if $(filter debian,$(LIBRARIES)),cp packaging/debian-libraries/* build/deb/serfd/debian)
	printf 'serfd (%s-1) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' $(VERSION) \
		"$$(sed -n 's/^Maintainer: //p' packaging/debian/control)" "$$(date -uRd @$$SOURCE_DATE_EPOCH)" \
		> build/deb/serfd/debian/changelog
	install -D --mode 644 --target-directory build/deb/serfd/build/man build/man/*.[1-8]
	cd build/deb/serfd && PATH="$(abspath $(BIN)):$$PATH" LIBRARIES=$(LIBRARIES) \
		dpkg-buildpackage --build=binary --no-sign
	rm -f dist/*.deb
	install -D --mode 644 --target-directory dist build/deb/*.deb

release:  ## build all files of a release in dist: source, wheel, Debian packages, SBOM, checksums
	rm -rf dist
	$(MAKE) deb LIBRARIES=debian
	mv dist/*.deb build
	$(MAKE) deb LIBRARIES=own
	mv build/serfd_$(VERSION)-1_all.deb dist
	$(BIN)/uv build --quiet --out-dir build/deb client
	cp build/deb/serfd*.tar.gz build/deb/serfd*.whl dist
	sed 's/^dynamic = .*/version = "$(VERSION)"/' pyproject.toml > build/deb/pyproject.toml
	$(BIN)/uv tool run --quiet --from cyclonedx-bom cyclonedx-py requirements packaging/requirements.txt \
		--pyproject build/deb/pyproject.toml --output-reproducible --output-file dist/serfd-$(VERSION).cdx.json
	cd dist && sha256sum * > SHA256SUMS

test-deb: deb .venv/dev  ## install, upgrade and purge the package in a booted SUITE=bookworm; needs root
	lintian --display-info --fail-on error,warning dist/*.deb
	scripts/test-deb $(or $(SUITE),$(if $(filter debian,$(LIBRARIES)),trixie,bookworm)) $(UPGRADED)
	$(if $(filter own,$(LIBRARIES)),SERFD_DEB=$$(realpath dist/serfd_*.deb) SERFD_INTEROP=required \
		$(BIN)/pytest tests/systemd/test_readme.py -k takes_over)

test-site: deb .venv/dev  ## follow whole-site.md and second-week.md on booted machines, with the package and Docker; needs root
	SERFD_DEB=$$(realpath dist/serfd_*.deb) SERFD_INTEROP=required $(BIN)/pytest $(REPORT) -o faulthandler_timeout=3600 \
		tests/systemd/test_whole_site.py tests/systemd/test_whole_site_second_week.py

test-container: wheel  ## build the container image and run it; needs root and Podman
	scripts/test-container

clean:  ## remove the environment and everything that was built
	rm -rf .venv .venv-lowest .venv-newest build dist htmlcov .coverage .hypothesis
	rm -rf .mypy_cache .pytest_cache .ruff_cache .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

static: formatted lint types

formatted: .venv/dev
	$(BIN)/ruff format --check .

lint: .venv/dev
	$(BIN)/ruff check .
	$(BIN)/lint-imports

types: .venv/dev
	$(BIN)/mypy

# The environment. The file `run` marks that serfd is installed in it, `docs` that Sphinx is too, and `dev`
# the same of the development tools. The environment is rebuilt when pyproject.toml is newer.

.venv/run: pyproject.toml
	@"$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null || { \
		echo 'serfd needs Python 3.11 or newer$(and $(PYTHON),; `$(PYTHON)` is not).' \
		'Install it, or specify its path: make PYTHON=...' >&2; exit 1; }
	$(PYTHON) -m venv --clear .venv
	# If google-re2 has no wheel, install without `patterns`: building it needs a C++ toolchain.
	$(BIN)/pip install --quiet --only-binary google-re2 --editable '.[patterns]' || \
		$(BIN)/pip install --quiet --editable .
	@touch $@

.venv/docs: .venv/run docs/site/requirements.txt
	$(BIN)/pip install --quiet --requirement docs/site/requirements.txt
	@touch $@

.venv/dev: .venv/docs
	$(BIN)/pip install --quiet --editable '.[dev]'
	@touch $@

.venv-lowest/dev: .venv/run scripts/lowest.py
	$(PYTHON) -m venv --clear .venv-lowest
	$(BIN)/python scripts/lowest.py > .venv-lowest/constraints.txt
	.venv-lowest/bin/pip install --quiet --constraint .venv-lowest/constraints.txt --editable '.[dev]'
	@touch $@

.venv-newest/dev: pyproject.toml
	$(NEWEST) -m venv --clear .venv-newest
	.venv-newest/bin/pip install --quiet --editable '.[dev]'
	@touch $@
