# Every target works in a fresh checkout: it creates virtualenvs and finds or starts servers.
.DEFAULT_GOAL := help
SHELL := /bin/sh
# Tests start hundreds of Python processes, each of which would otherwise recompile the package.
unexport PYTHONDONTWRITEBYTECODE
# Targets share virtualenvs, so only test-ci runs stages side by side, after it has installed them.
.NOTPARALLEL:

# PYTHON=… chooses the interpreter. By default, .ci/find-python looks for one.
NEEDED = distcron needs Python $(shell cat .python-version) or later. Install it, or name it with PYTHON=/path/to/python
ANY_PYTHON = "$(or $(shell sh .ci/find-python $(if $(PYTHON),"$(PYTHON)")),$(error $(NEEDED)))"

VENV := .venv
PY := $(VENV)/bin/python
RUN_PYTEST = -m pytest -q $(PYTEST_ARGS)
PYTEST = $(PY) $(RUN_PYTEST)
# The quick tier runs in a shuffled order, which is the same every time unless SEED=… changes it.
SEED := 1
QUICK = -n auto -p randomly --randomly-seed=$(SEED) --randomly-dont-reset-seed
IN_PROCESS := tests/unit tests/model tests/contracts tests/integration

##@ Demo
.PHONY: demo demo-redis demo-redlock demo-tls demo-load demo-add demo-kill demo-stop demo-clean
DEMO = @exec $(ANY_PYTHON) -m project.demo.launch
DEMO_SECONDS ?= 60
demo: ## run the dashboard and three nodes, and show a failover; DEMO_DB=postgres
	$(DEMO) $(DEMO_ARGS)

demo-redis: ## the demo with Redis locks; exits after DEMO_SECONDS
	$(DEMO) --locks redis --seconds $(DEMO_SECONDS) $(DEMO_ARGS)

demo-redlock: ## the demo with five Redis instances, two of which are killed
	$(DEMO) --locks quorum --seconds $(DEMO_SECONDS) $(DEMO_ARGS)

demo-tls: ## the demo behind Nginx with TLS
	$(DEMO) --tls --seconds $(DEMO_SECONDS) $(DEMO_ARGS)

demo-load: ## ten nodes compete for 600 scheduled runs
	$(DEMO) --load $(DEMO_ARGS)

demo-add: ## add a schedule to a running demo; KEY=hello
	@test -x .demo/ctl || { echo "Start the demo first: make demo"; exit 1; }
	.demo/ctl add $(or $(KEY),hello) project.demo.greet "* * * * *" --arg name=you

demo-kill: ## kill a node of a running demo; N=1
	$(DEMO) --kill node-$(or $(N),1)

demo-stop: ## stop the demo and any leftover processes
	$(DEMO) --stop

demo-clean: ## stop the demo and remove .demo
	$(DEMO) --clean

##@ Tests, one target for each tier in tests/tiers.py
TIERS := ci matrix system hosts containers browser windows storm scale
.PHONY: test test-all $(TIERS:%=test-%)
test: ruff ## ruff and the quick tier; needs only Python; SEED=2 changes the order
	$(PYTEST) $(QUICK)

# Two stages run at a time, the longest first, so that no core is idle while tests wait.
CI_STAGES := ci-postgresql ci-sqlite ci-smoke ci-mysql lint lint-workflows docs dist
# A recipe that names $(MAKE) directly would also run under --dry-run.
STAGE := bash .ci/stage $(MAKE) --no-print-directory
test-ci: $(VENV)/.browser ## what CI runs after `make test`
	@echo $(CI_STAGES) | xargs -n 1 -P 2 $(STAGE) || { echo 'Search above for STAGE FAILED.'; exit 1; }

MATRIX_STAGES := matrix-sqlite matrix-postgresql matrix-mariadb matrix-mysql matrix-separate matrix-newest-servers
test-matrix: $(MATRIX_STAGES) ## repeats at full size, with more seeds, and on other databases

test-system: $(VENV)/.installed mysql ## real nodes that are killed, stopped and cut off
	$(PYTEST) -n 4 --tier system

test-hosts: $(VENV)/.deployment $(VENV)/.browser mysql ## the wheel in other projects, and the files in deploy/
	$(PYTEST) -n 3 --dist loadfile --tier hosts

test-containers: $(VENV)/.installed ## the container recipes, in real containers; installs Podman; needs root
	$(PYTEST) --tier containers

test-browser: $(VENV)/.browser ## the dashboard and the admin in Chromium
	$(PYTEST) -n auto --tier browser

test-windows: $(VENV)/.installed ## the wheel on Windows CPython under Wine; installs both
	$(PYTEST) --tier windows

test-storm: $(VENV)/.installed mysql ## 500 random faults under load
	$(PYTEST) -rA --tier storm

test-scale: $(VENV)/.installed ## a million runs, the full protocol model, scenarios, API fuzzing and the benchmark scripts
	DISTCRON_SCALE=1 $(PYTEST) -s --tier scale

test-all: ## every tier; required before a release
	@REQUIRE_SERVICES=1 $(MAKE) --no-print-directory --keep-going -j1 test $(TIERS:%=test-%)

##@ Stages of test-ci and test-matrix
.PHONY: $(CI_STAGES) $(MATRIX_STAGES) integration
ci-postgresql: $(VENV)/.installed ## the tests that depend on the database, on PostgreSQL
	TEST_DATABASE=postgresql $(PYTEST) -n 2 --tier quick --tier ci -m sql $(IN_PROCESS)

ci-sqlite: $(VENV)/.installed ## the other slower tests, on SQLite
	$(PYTEST) -n 2 --tier ci -m 'not sql' $(IN_PROCESS)

ci-mysql: $(VENV)/.installed ## the SQL tests on MySQL 9
	@.ci/install-mysql $(or $(TEST_MYSQL_VERSION),9)
	TEST_DATABASE=mysql $(PYTEST) -n 2 --tier quick --tier ci -m 'every_database or databases' tests/integration

ci-smoke: $(VENV)/.browser ## smoke tests of nodes, of a host project and in Chromium
	$(PYTEST) -n 2 --dist loadfile --tier ci tests/system tests/hosts
	$(PYTEST) --tier ci tests/browser

INTEGRATION := --no-print-directory integration
matrix-sqlite: ## SQLite, with the unit tests
	@$(MAKE) $(INTEGRATION) TEST_DATABASE=sqlite MORE_TESTS=tests/unit

matrix-postgresql: ## PostgreSQL, with the unit, model and contract tests
	@$(MAKE) $(INTEGRATION) TEST_DATABASE=postgresql MORE_TESTS='tests/unit tests/model tests/contracts'

matrix-mariadb: ## MariaDB
	@$(MAKE) $(INTEGRATION) TEST_DATABASE=mariadb

matrix-mysql: mysql ## MySQL 8.4
	@$(MAKE) $(INTEGRATION) TEST_DATABASE=mysql TEST_MYSQL_VERSION=8.4

matrix-separate: $(VENV)/.installed ## scenarios, actions and every route, with SQLite as default and PostgreSQL for distcron
	TEST_DATABASE=postgresql TEST_SEPARATE_DATABASE=1 $(PYTEST) -n auto --tier quick --tier ci --tier matrix \
	    tests/integration/scenarios tests/integration/actions
	$(PYTEST) --tier hosts -k separate-database tests/hosts/test_unusual_projects.py

ON_REDIS := TEST_DATABASE=postgresql .ci/with-servers postgresql-18 redis-8
ON_VALKEY := TEST_DATABASE=postgresql .ci/with-servers postgresql-18 valkey-9
FAILOVERS := $(wildcard tests/system/test_*failover.py) tests/system/test_postgres_faults.py tests/system/test_redis_faults.py
matrix-newest-servers: $(VENV)/.installed ## integration, contract and failover tests on PostgreSQL 18 and Redis 8; contract tests on Valkey 9
	$(ON_REDIS) $(PYTEST) -n auto --tier quick --tier ci --tier matrix tests/contracts tests/integration
	$(ON_REDIS) $(PYTEST) -n auto --tier ci --tier system -k 'not mysql' $(FAILOVERS)
	$(ON_VALKEY) $(PYTEST) -n auto --tier quick --tier ci --tier matrix tests/contracts

integration: $(VENV)/.installed ## the integration tests at full size; TEST_DATABASE=mariadb
	DISTCRON_SCALE=1 $(PYTEST) -n auto --tier quick --tier ci --tier matrix tests/integration $(MORE_TESTS)

##@ Dependencies
.PHONY: constraints versions-newest
constraints: ## pin the newest allowed versions in constraints/
	sh .ci/venv .venv-constraints $(ANY_PYTHON) '' --upgrade --group installers
	sh .ci/update-constraints .venv-constraints/bin/uv

versions-newest: ## the quick tier with the newest allowed versions, without pins
	rm -rf .venv-newest
	sh .ci/venv .venv-newest $(ANY_PYTHON) '' --upgrade $(DEV)
	.venv-newest/bin/python $(RUN_PYTEST) $(QUICK)

##@ Checks and documentation
.PHONY: lint lint-workflows docs ruff mysql pictures
lint: ruff ## ruff, mypy, import layers and documentation links
	$(PY) -m mypy
	$(VENV)/bin/lint-imports --no-cache
	$(PY) .ci/check_links.py

# Without micromamba, the programs on PATH are used, whatever their versions.
ACTIONLINT_VERSION := 1.7.12
SHELLCHECK_VERSION := 0.11.0
lint-workflows: ## actionlint on .github/workflows/, and ShellCheck on the scripts in .ci/
	@if { command -v micromamba || ! { command -v actionlint && command -v shellcheck; }; } >/dev/null; then \
	    found=$$(sh .ci/conda-install actionlint-$(ACTIONLINT_VERSION)-shellcheck-$(SHELLCHECK_VERSION) actionlint \
	        actionlint==$(ACTIONLINT_VERSION) shellcheck==$(SHELLCHECK_VERSION)) || exit; \
	    PATH=$$(dirname "$$found"):$$PATH; \
	fi; \
	set -x; actionlint .github/workflows/*.yml && shellcheck $(filter-out %.py %__pycache__,$(wildcard .ci/*))

docs: .venv-docs/.installed ## build the documentation site in build/docs/; any warning fails
	rm -rf build/docs build/doctrees
	.venv-docs/bin/python -m sphinx --quiet --fail-on-warning --conf-dir docs --doctree-dir build/doctrees . build/docs
	@echo "To read it, run: python3 -m http.server --bind 127.0.0.1 --directory build/docs"

pictures: $(VENV)/.browser ## retake the screenshots in docs/images/
	$(PYTEST) tests/browser/pictures.py

ruff: $(VENV)/.installed
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .

mysql:
	@.ci/install-mysql

##@ Benchmarks
.PHONY: bench bench-table
bench: $(VENV)/.bench .venv-beat/.installed ## run the benchmarks beside their peers; BENCH_ARGS="--quick lag"
	@$(PY) -m benchmarks $(BENCH_ARGS)

bench-table: $(VENV)/.installed ## update docs/performance.md from the stored results
	@$(PY) -m benchmarks.table

##@ Build
.PHONY: dist clean help
dist: .venv-dist/.installed ## build the sdist, and the wheel from it, in dist/ and check them; TAG=v1.2.3
	rm -rf dist
	.venv-dist/bin/python -m build --no-isolation
	.venv-dist/bin/python -m twine check --strict dist/*
	@test -z "$$TAG" || test -f "dist/distcron-$${TAG#v}.tar.gz" || \
	    { echo "The tag $$TAG does not match distcron_app.__version__." >&2; exit 1; }

clean: demo-clean ## remove virtualenvs, caches and build output
	rm -rf .venv .venv-* .mypy_cache .ruff_cache .pytest_cache .hypothesis build dist

DEV := -r requirements.txt --group dev
INSTALL = sh .ci/venv $(@D) $(ANY_PYTHON) constraints/default.txt
PINS := pyproject.toml constraints/default.txt

$(VENV)/.installed: requirements.txt $(PINS)
	$(INSTALL) $(DEV)

$(VENV)/.browser $(VENV)/.deployment $(VENV)/.bench: $(VENV)/.installed
	$(INSTALL) $(DEV) --group $(@F:.%=%)
	@touch $@

.venv-docs/.installed .venv-dist/.installed: .venv-%/.installed: $(PINS)
	$(INSTALL) --group $*

# Without pins, because django-celery-beat needs an older Django.
.venv-beat/.installed: pyproject.toml
	sh .ci/venv $(@D) $(ANY_PYTHON) '' --group bench-beat

help:
	@awk -F ':.*## ' '/^##@/ {print "\n" substr($$0, 5)} /^[a-z-]+:.*## / {printf "  make %-18s %s\n", $$1, $$2}' Makefile
