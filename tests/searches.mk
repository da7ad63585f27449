# Searches for faults, and measurements; docs/internals/how-we-test.md describes them.
# The Makefile includes this file, so paths are relative to the repository.

.PHONY: sim sim-nightly sweep sweep-outages sweep-shop sweep-steady lease-search experiments mutants bench bench-release \
	days storm nemesis soak fuzz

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

sweep-steady: .venv/dev  ## whether every two settings of jobs, deploys and resources come to rest; SEED=2 draws other tables
	$(BIN)/python -m tests.sweep.steady --seed $(or $(SEED),1)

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

days: .venv/dev  ## SEEDS=20 (or 101-140) days on real daemons whose handlers fail, JOBS=3 at once; SEED=4 keeps one day's files
	$(BIN)/python -m tests.days $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),20)) $(if $(JOBS),--jobs $(JOBS))

storm: .venv/dev  ## attack real daemons for MINUTES=10, then as long with encryption
	$(BIN)/python -m tests.end_to_end.storm $(if $(MINUTES),--minutes $(MINUTES))

nemesis: .venv/dev  ## random faults for a real cluster for MINUTES=60; repeat them with SEED=4711
	$(BIN)/python -m tests.end_to_end.nemesis $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEED),--seed $(SEED))

soak: .venv/dev  ## run daemons for MINUTES=120 while instances, deploys and members come and go, and measure growth
	$(BIN)/python -m tests.end_to_end.soak $(if $(MINUTES),--minutes $(MINUTES))

fuzz: .venv/dev  ## feed all decoders with damaged input for MINUTES=10, guided by coverage
	$(BIN)/pip install --quiet atheris
	$(BIN)/python -m tests.fuzz $(if $(MINUTES),--minutes $(MINUTES))
