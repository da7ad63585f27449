# `make run` and `make test` set up everything they need. `make` alone lists all commands.

# The first of these that is new enough. To choose another: make PYTHON=python3.12
PYTHON ?= $(shell for p in python3.11 python3.12 python3.13 python3.14 python3; do \
	$$p -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo $$p && break; done)
BIN := .venv/bin
# The latest release.
RELEASE ?= 1c5f72d9
NEWEST ?= python3.14
# Where the Debian package gets its Python libraries: `own` or `debian`.
LIBRARIES ?= own
VERSION = $(shell sed -n 's/^__version__ = "\(.*\)"/\1/p' serfd/__init__.py)
SPHINX = PYTHONPATH=. $(BIN)/python -m sphinx --quiet --fail-on-warning --conf-dir docs/site \
	--doctree-dir build/doctrees
FAST = -n 2 --dist loadfile -m "not daemon and not interop and not slow and not series" --hypothesis-profile fast

# Some containers set this. Then every run of pytest would compile all tests again.
unexport PYTHONDONTWRITEBYTECODE

# The order of sets is the same in every run of the tests.
test test-system test-systemd test-series check lowest newest: export PYTHONHASHSEED = 1

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help run demo test test-system test-systemd test-series check lowest newest lock format reference docs man sim sim-nightly \
	sweep lease-search experiments mutants bench bench-release storm nemesis soak fuzz wheel deb test-deb test-container release ci clean \
	ci-simulations ci-background formatted lint types

# Files that are built from the same commit are equal.
deb release: export SOURCE_DATE_EPOCH ?= $(shell git log -1 --format=%ct 2>/dev/null || date +%s)

help:  ## list these commands
	@sed -n 's/^\([a-z-]*\):.*## /  make \1\t/p' Makefile | expand -t 23

run: .venv/run  ## start a daemon from conf/serfd.toml; Ctrl-C leaves the cluster and ends it
	@exec $(BIN)/serfd --config conf/serfd.toml

demo: .venv/run  ## three daemons on loopback: join, fail, leave; LIVE=1 continues, to be watched in a browser
	@exec $(BIN)/python -m scripts.demo $(if $(LIVE),--live)

test: formatted lint types  ## format, lint, types, and all tests but the long ones
	$(BIN)/pytest -n 3 --dist loadfile -m "not interop and not long and not series"

test-series: .venv/dev  ## the further seeds of simulated clusters, and the long searches
	$(BIN)/pytest -n 2 -m series

test-system: .venv/dev  ## the long system tests, and those beside Serf, HAProxy and other programs
	$(BIN)/pytest -n 5 --dist loadfile -m "interop or long" $(WITHOUT:%=--ignore %)  # they mostly wait

test-systemd: .venv/dev  ## only the tests of the service under a real systemd, in containers; needs root
	SERFD_INTEROP=required $(BIN)/pytest tests/systemd  # one process, which installs serfd once

check: formatted lint types  ## format, lint, types and the fast tests: what you run all day
	$(BIN)/pytest $(FAST)

lowest: .venv-lowest/dev  ## tests that depend on third-party packages, with their lowest allowed versions
	.venv-lowest/bin/pytest -n 2 --dist loadfile --ignore tests/sim --ignore tests/test_site.py \
		-m "not daemon and not interop and not long and not series" --hypothesis-profile fast
	.venv-lowest/bin/pytest tests/system/test_rpc_ways.py tests/system/test_plugins.py

newest: .venv-newest/dev  ## the fast tests, and plugins with real libraries, on another Python: make newest NEWEST=python3.14
	.venv-newest/bin/pytest $(FAST) --ignore tests/test_site.py
	.venv-newest/bin/pytest -n 2 --dist loadfile -m daemon tests/system/test_plugin*.py tests/host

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

lease-search: .venv/dev  ## every placement of two faults on three voters of a lease
	$(BIN)/python -m tests.lease_search

experiments: .venv/dev  ## repeat the experiments of the papers on gossip, for docs/experiments.md
	$(BIN)/python -m scripts.experiments

mutants: .venv/dev  ## break the protocol's rules one by one, or only MUTANT=name: does the simulator notice?
	$(BIN)/python -m scripts.mutants $(MUTANT)

bench: .venv/dev  ## measure an installed serfd beside Serf; another benchmark: BENCH=services
	$(BIN)/python -m venv --clear build/bench
	build/bench/bin/pip install --quiet '.[metrics,template]'
	SERFD_BIN="$(CURDIR)/build/bench/bin" $(BIN)/python bench/$(or $(BENCH),compare).py $(ARGS)

bench-release: .venv/dev  ## measure an installed serfd beside the RELEASE=commit; fails if a row is 10 % worse
	rm -rf build/release && mkdir -p build/release/source
	git archive $(RELEASE) | tar --extract --directory build/release/source
	$(BIN)/python -m venv build/release/venv
	build/release/venv/bin/pip install --quiet 'build/release/source[metrics,template]' pytest
	$(BIN)/python -m venv --clear build/bench
	build/bench/bin/pip install --quiet '.[metrics,template]' pytest
	build/bench/bin/python bench/beside_release.py build/release/venv/bin $(ARGS)

storm: .venv/dev  ## attack real daemons for MINUTES=10, then as long with encryption
	$(BIN)/python -m tests.system.storm $(if $(MINUTES),--minutes $(MINUTES))

nemesis: .venv/dev  ## random faults for a real cluster for MINUTES=60; repeat them with SEED=4711
	$(BIN)/python -m tests.system.nemesis $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED))

soak: .venv/dev  ## run 20 daemons for MINUTES=60 with members that come and go, and measure growth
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

test-deb: deb  ## install, upgrade and purge the package in a booted SUITE=bookworm; needs root
	lintian --display-info --fail-on error,warning dist/*.deb
	scripts/test-deb $(or $(SUITE),$(if $(filter debian,$(LIBRARIES)),trixie))

test-container: wheel  ## build the container image and run it; needs root and Podman
	scripts/test-container

ci: .venv/dev  ## everything that .ci/run runs after installing system packages
	$(MAKE) --jobs 2 --output-sync=recurse ci-simulations test
	$(MAKE) --jobs 3 --output-sync=recurse test-system WITHOUT=tests/systemd test-systemd ci-background
	$(MAKE) lowest

# These use the CPU time that mypy leaves on the second core, and the tests while they wait.
ci-simulations:
	nice -n 19 $(MAKE) --jobs 1 sim sweep

ci-background:
	nice -n 19 $(MAKE) --jobs 1 wheel test-series

clean:  ## remove the environment and everything that was built
	rm -rf .venv .venv-lowest .venv-newest build dist htmlcov .coverage .hypothesis
	rm -rf .mypy_cache .pytest_cache .ruff_cache .import_linter_cache
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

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
