# The commands of this repository. Each installs what it needs first; ops/develop.sh says what that is.

PYTHON := .venv/bin/python
SOURCES := kvorum cluster storage native tests ops bindings/minimal setup.py
PORTS := $(if $(BASE_PORT),--base-port $(BASE_PORT))

# As many tests at a time as tests/conftest.py says. Those that share a cluster stay together.
PARALLEL := -n auto --dist loadgroup --no-loadscope-reorder
PYTEST := $(PYTHON) -m pytest $(PARALLEL)

# As in the packages. `make compile` and pip use -O1, which compiles much faster.
OPTIMIZED := CFLAGS="-O2 $$CFLAGS"

# Where Python may not keep its bytecode, each process of a node spends half a second compiling its modules.
unexport PYTHONDONTWRITEBYTECODE

# ops/develop.sh puts Go, Node, Java and Maven there if the machine's are missing or too old.
export PATH := $(CURDIR)/build/tools/bin:$(PATH)

.PHONY: help up compile down dashboards dashboards-down check test tests integration coverage lint bindings binding-tools soak fuzz bench lock proto docs pictures site dist deb image wheel deploy clean
.PHONY: quick-build available-bindings collect-test collect-integration test-tools integration-tools soak-tools
.PHONY: run-test run-integration lint-python lint-style lint-types lint-ansible

help:
	@echo "make up      install, start a local three-node cluster, and show that it works; BASE_PORT=... selects ports"
	@echo "make compile compile the nodes for full speed, and restart that cluster if it is running"
	@echo "make down    stop it (its data stays in .kvorum/)"
	@echo "make dashboards       Prometheus and the dashboards over it; make dashboards-down stops them"
	@echo "make test    lint, types, unit tests and a real cluster (3 to 6 minutes, no root); make check is the same"
	@echo "make integration      system tests, Node and Java, the compiled build and sanitizers (15 minutes, as root)"
	@echo "make coverage         the branch coverage of both, into build/coverage/; for all three, TESTS=... selects files"
	@echo "make soak    the long tests, in the parts that have yet to pass; PART=... selects, AGAIN=yes repeats"
	@echo "make fuzz    search for faults with new seeds and inputs; FUZZ_MINUTES=10 is the length of each search"
	@echo "make bench   compare kvorum with etcd, into docs/internals/benchmarks.md (two hours); SECTIONS=... selects"
	@echo "make dist    a tarball that runs on any current Linux, into build/packages/"
	@echo "make deb     the same as a Debian package"
	@echo "make image   the same as a container image"
	@echo "make wheel   packages for Python: the client, and a node with all that it needs"
	@echo "make deploy INVENTORY=hosts.yml   set up a secure cluster on these hosts, or change it; CHECK=yes shows the plan"
	@echo "make lint    only ruff, mypy and ansible-lint; make lint-python omits the last"
	@echo "make bindings         build, lint and unit-test the Node and Java clients"
	@echo "make lock    update ops/constraints.txt after a change of the requirements; UPGRADE=all or a name takes newer versions"
	@echo "make proto   regenerate kvorum/etcd_pb2.py from kvorum/etcd.proto"
	@echo "make docs    regenerate the dashboards, the Python clients' methods, and the reference pages"
	@echo "make pictures         take the manual's pictures of the console and the status page"
	@echo "make site    build the manual and the Python reference as a searchable site, into build/site/"
	@echo "make clean   remove what was built, the cluster's data and .venv/, but not the packages in build/deploy/"

up:
	@ops/develop.sh check $(PORTS)
	@ops/develop.sh run
	@$(PYTHON) ops/up.py up $(PORTS)

compile:
	@ops/develop.sh compile
	@$(PYTHON) -m native.compile
	@$(PYTHON) ops/up.py restart

dashboards:
	@ops/develop.sh check $(PORTS)
	@ops/develop.sh dashboards
	@$(PYTHON) -m ops.dashboards up $(PORTS)

dashboards-down:
	@if [ -x $(PYTHON) ]; then ops/develop.sh down dashboards; fi

down: dashboards-down
	@if [ -x $(PYTHON) ]; then ops/develop.sh down up; else echo "nothing is installed, so nothing runs"; fi

check tests: test

# The slow linters use one core each, so they run beside the tests.
test:
	@$(MAKE) --no-print-directory -j lint-types run-test

# These tools come first, because only one apt-get can run at a time.
integration: binding-tools
	@$(MAKE) --no-print-directory -j lint-ansible run-integration

run-test: lint-style collect-test
	$(PYTEST) --tier=test $(TESTS)

run-integration: quick-build available-bindings collect-integration
	$(PYTEST) --tier=integration $(TESTS)

# Nodes run interpreted, and the tests that need another build are omitted. A failure still gets its report.
coverage: binding-tools
	@$(MAKE) --no-print-directory -j integration-tools available-bindings
	rm -rf build/coverage
	@status=0; INTERPRET_KVORUM=1 $(PYTHON) -m coverage run -m pytest $(PARALLEL) \
		--ignore=tests/test_compiled.py --ignore=tests/native/test_sanitizers.py \
		--ignore=tests/system/operations/test_up.py $(TESTS) || status=1; \
	$(PYTHON) -m coverage combine --quiet && $(PYTHON) -m coverage report && $(PYTHON) -m coverage html && exit $$status

quick-build: integration-tools
	@$(PYTHON) -m native.compile --quick

available-bindings:
	@ops/bindings.sh available

# Otherwise each worker compiles all test modules, at the same time.
collect-test collect-integration: collect-%: %-tools
	@$(PYTHON) -m pytest --tier=$* --collect-only -q > build/collect.log 2>&1 || { cat build/collect.log; exit 1; }

lint: lint-python lint-ansible

lint-ansible: integration-tools
	ops/deploy.sh --lint

lint-python: lint-style lint-types

lint-style: test-tools
	$(PYTHON) -m ruff check $(SOURCES)
	$(PYTHON) -m ruff format --check $(SOURCES)

lint-types: test-tools
	$(PYTHON) -m mypy

test-tools integration-tools: %-tools:
	@ops/develop.sh $*

binding-tools:
	@ops/develop.sh bindings

bindings: binding-tools
	@ops/bindings.sh

soak fuzz: export TEST_KVORUM_SEGMENT_BYTES =

SOAK_OPTIONS := --again="$${AGAIN:-no}" -- "$$PART"

# The options are checked before the builds, which take minutes.
soak: test-tools
	@$(PYTHON) -m tests.soak --check $(SOAK_OPTIONS)
	@$(MAKE) --no-print-directory soak-tools
	@exec $(PYTHON) -m tests.soak $(SOAK_OPTIONS)

fuzz: test-tools
	@$(PYTHON) -m tests.seeds
	@$(MAKE) --no-print-directory soak-tools
	@status=0; $(PYTEST) -m "fuzz and not alone" || status=1; $(PYTHON) -m pytest -m "fuzz and alone" && exit $$status

soak-tools: bindings integration-tools
	@ops/develop.sh soak
	@$(OPTIMIZED) $(PYTHON) -m native.compile

bench: binding-tools
	@ops/develop.sh integration
	@$(OPTIMIZED) $(PYTHON) -m native.compile
	@ops/develop.sh site
	@ops/bindings.sh bench
	@status=0; $(PYTHON) -m ops.bench $(SECTIONS) || status=1; $(PYTHON) -m ops.bench.drawing && exit $$status

dist deb image wheel:
	@ops/package.sh $@

# make exports the variables of its command line, such as REMOVE and ROTATE, and ops/deploy.sh reads them. To find
# mistakes, it also needs to know what was typed.
deploy: export DEPLOY_TYPED := $(foreach name,$(.VARIABLES),$(if $(filter command,$(origin $(name))),$(name)))
deploy: export DEPLOY_GOALS := $(MAKECMDGOALS)
deploy:
	@ops/develop.sh deploy
	@ops/deploy.sh "$$INVENTORY" $(ARGS)

lock:
	@ops/lock.sh $(UPGRADE)

proto:
	@ops/proto.sh

docs:
	@ops/develop.sh test
	$(PYTHON) -m ops.client_methods
	$(PYTHON) -m ops.references
	$(PYTHON) -m ops.panels

pictures: integration-tools
	$(PYTHON) -m ops.pictures

site:
	@ops/develop.sh site
	@ops/develop.sh mermaid
	$(PYTHON) -m ops.bench.drawing
	$(PYTHON) -m sphinx -q -E --fail-on-warning --conf-dir ops/site --doctree-dir build/doctrees . build/site
	@echo "open build/site/index.html"

clean: down
	[ ! -d build ] || find build -mindepth 1 -maxdepth 1 ! -name deploy -exec rm -rf {} +
	rm -rf .venv .kvorum *.egg-info native/_*.c native/*.o native/*.so native/compiled native/build_san ops/bench/bin
	rm -rf bindings/node/node_modules bindings/node/build bindings/node/src/generated bindings/java/target bindings/minimal/kvorumpb
	rm -rf ops/bench/node/node_modules ops/bench/java/target ops/grafana/preview/node_modules ops/site/node_modules
	rm -rf .pytest_cache .mypy_cache .ruff_cache .hypothesis
	find kvorum cluster storage native tests ops -name __pycache__ -type d -prune -exec rm -rf {} +
