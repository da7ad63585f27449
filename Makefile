# `make run` and `make test` set up everything they need. `make` alone lists all commands.

# To choose another: make PYTHON=/usr/local/bin/python3.15
PYTHON ?= python3.15
CHECK_PYTHON = "$(PYTHON)" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null || { \
	echo 'serfd needs Python 3.15 or newer; `$(PYTHON)` is not.' \
	'"Getting Python" in docs/start/install.md has the commands that install it.' \
	'If you have it, specify its path: make PYTHON=...' >&2; exit 1; }
BIN := .venv/bin
# The latest release.
RELEASE ?= bf739884
SPHINX = PYTHONPATH=. $(BIN)/python -m sphinx --quiet --fail-on-warning --conf-dir docs/site \
	--doctree-dir build/doctrees

# The other commands. A copy of the source without tests/ can still run serfd and build the packages.
include $(wildcard tests/stages.mk tests/searches.mk) packaging/release.mk

.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
.PHONY: help run demo check test ci test-all format reference docs man clean static formatted lint types

EVERYDAY = run demo check format test ci test-all reference docs clean
COMMANDS = $(shell sed -n 's/^\([a-z-]*\):.*  [\#][\#] .*/\1/p' $(MAKEFILE_LIST))
describe = for name in $(1); do sed -n "s/^$$name:.*\#\# /  make $$name\t/p" $(MAKEFILE_LIST); done | expand -t 23

help:  ## list these commands
	@echo 'Everyday commands:'
	@$(call describe,$(EVERYDAY))
	@printf '\nFurther tests, measurements and packages:\n'
	@$(call describe,$(filter-out help $(EVERYDAY),$(COMMANDS)))

run: .venv/run  ## start a daemon from conf/serfd.toml, with the plugins in plugins.d; Ctrl-C leaves the cluster and ends it
	@mkdir -p plugins.d
	@echo 'Starting serfd with conf/serfd.toml and the plugins in plugins.d. Ctrl-C stops it.'
	@exec $(BIN)/serfd --config conf/serfd.toml --drop-in-dir plugins.d

demo: .venv/run  ## three daemons on loopback: join, fail, leave; LIVE=1 continues, to be watched in a browser
	@exec $(BIN)/python -m scripts.demo $(if $(LIVE),--live)

check: static  ## format, lint, types and the fast tests: what you run all day
	$(BIN)/pytest $(COMPUTE) $(FAST) $(BRIEF)

test: .venv/dev  ## format, lint, types, the fast tests, and the short ones of real daemons
	@scripts/stages $(TEST_STAGES)

ci: compiled  ## what .ci/run runs: the same with all cases, slow tests, regressions, some real programs
	@scripts/stages $(CI_STAGES)

test-all: compiled  ## every test; needs root, and the programs that .ci/run installs
	@SERFD_INTEROP=required scripts/stages $(ALL_STAGES)

format: .venv/dev  ## format the code and apply ruff's automatic fixes
	$(BIN)/ruff check --fix-only --quiet .
	$(BIN)/ruff format .

reference: .venv/dev  ## rewrite the pages of docs/ that are generated from the code
	$(BIN)/python -m scripts.generated_pages

docs: .venv/docs  ## build the documentation site, build/site/index.html
	$(SPHINX) -b html . build/site

man: .venv/docs  ## build the man pages, build/man
	$(SPHINX) -b man . build/man

clean:  ## remove the environment and everything that was built
	rm -rf .venv build dist htmlcov .coverage .hypothesis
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
# If google-re2 has no wheel, serfd is installed without `patterns`: building it needs a C++ toolchain.

.venv/run: pyproject.toml
	@$(CHECK_PYTHON)
	@echo 'Installing serfd and its libraries into .venv. This can take a minute.'
	@$(PYTHON) -m venv --clear .venv
	@$(BIN)/pip install --quiet --only-binary google-re2 --editable '.[patterns]' || \
		$(BIN)/pip install --quiet --editable .
	@touch $@

.venv/docs: .venv/run docs/site/requirements.txt
	@echo 'Installing Sphinx into .venv.'
	@$(BIN)/pip install --quiet --requirement docs/site/requirements.txt
	@touch $@

.venv/dev: .venv/docs
	@echo 'Installing the development tools into .venv. This can take a few minutes.'
	@$(BIN)/pip install --quiet --editable '.[dev]'
	@touch $@

# What `make test-installed` needs to build and install serfd without a network.
.venv/wheels: .venv/run
	@rm -rf $@.part
	@$(BIN)/pip wheel --quiet --wheel-dir $@.part . hatchling pytest
	@rm $@.part/serfd-*.whl
	@rm -rf $@ && mv $@.part $@
