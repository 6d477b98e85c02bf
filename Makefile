# Every target works in a fresh checkout: it creates virtualenvs and finds or starts servers.
.DEFAULT_GOAL := help
SHELL := /bin/sh
# Tests start hundreds of Python processes, each of which would otherwise recompile the package.
unexport PYTHONDONTWRITEBYTECODE

# The first of these that is Python 3.11 or later; PYTHON=… overrides it.
PYTHON ?= $(shell sh .ci/find-python python3 python3.11 python3.12 python3.13)
# A Python for Django 6; empty where there is none.
NEWEST ?= $(shell sh .ci/find-python --minor 13 || sh .ci/find-python --minor 12)

VENV := .venv
PY := $(VENV)/bin/python
PYTEST = $(PY) -m pytest -q $(PYTEST_ARGS)
PYTEST_DJANGO6 = .venv-newest/bin/python -m pytest -q $(PYTEST_ARGS)
QUICK_AND_CI := --tier quick --tier ci
IN_PROCESS := tests/unit tests/model tests/contracts tests/integration
# The tests of claims and hand-written SQL.
SQL_TESTS := -m 'every_database or databases' tests/integration

##@ Demo
.PHONY: demo demo-redis demo-redlock demo-tls demo-load demo-add demo-kill demo-stop demo-clean
DEMO = @exec $(or $(PYTHON),$(error Python 3.11 or later is needed)) -m project.demo.launch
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
TIERS := ci matrix system hosts browser storm scale
.PHONY: test test-all $(TIERS:%=test-%)
test: ruff ## ruff and the quick tier; needs only Python
	$(PYTEST) -n auto

test-ci: lint .venv-newest/.installed $(VENV)/.browser mysql ## what CI runs after `make test`
	TEST_DATABASE=postgresql $(PYTEST_DJANGO6) -n 4 $(QUICK_AND_CI) $(IN_PROCESS)
	TEST_DATABASE=mariadb $(PYTEST) -n auto $(QUICK_AND_CI) $(SQL_TESTS)
	TEST_DATABASE=mysql $(PYTEST) -n auto $(QUICK_AND_CI) $(SQL_TESTS)
	TEST_DATABASE=sqlite $(PYTEST) -n auto --tier ci $(SQL_TESTS)
	$(PYTEST) -n 4 --dist loadfile --tier ci tests/system tests/hosts
	$(PYTEST) --tier ci tests/browser

test-matrix: $(VENV)/.installed .venv-newest/.installed mysql ## the other pairs of database and Django version
	TEST_DATABASE=sqlite $(PYTEST_DJANGO6) -n auto $(QUICK_AND_CI) tests/integration
	TEST_DATABASE=postgresql $(PYTEST) -n auto $(QUICK_AND_CI) tests/integration
	TEST_DATABASE=mariadb $(PYTEST_DJANGO6) -n auto $(QUICK_AND_CI) tests/integration
	TEST_DATABASE=mysql TEST_MYSQL_VERSION=8.4 $(PYTEST_DJANGO6) -n auto $(QUICK_AND_CI) tests/integration

test-system: $(VENV)/.installed ## real nodes that are killed, stopped and cut off
	$(PYTEST) -n 4 --tier system

test-hosts: $(VENV)/.deployment mysql ## the wheel in other projects, and the files in deploy/
	$(PYTEST) -n 3 --dist loadfile --tier hosts

test-browser: $(VENV)/.browser ## the dashboard and the admin in Chromium
	$(PYTEST) -n auto --tier browser

test-storm: $(VENV)/.installed mysql ## 500 random faults under load
	$(PYTEST) -n 2 -rA --tier storm

test-scale: $(VENV)/.installed ## a million runs, the full protocol model, API fuzzing and the benchmark scripts
	DISTCRON_SCALE=1 $(PYTEST) -s --tier scale

test-all: ## every tier; required before a release
	@REQUIRE_SERVICES=1 $(MAKE) --no-print-directory --keep-going -j1 test $(TIERS:%=test-%)

##@ Checks and documentation
.PHONY: lint ruff mysql pictures
lint: ruff ## ruff, mypy, import layers and documentation links
	$(PY) -m mypy
	$(VENV)/bin/lint-imports --no-cache
	$(PY) .ci/check_links.py

pictures: $(VENV)/.browser ## retake the screenshots in docs/images/
	$(PYTEST) tests/browser/pictures.py

ruff: $(VENV)/.installed
	$(VENV)/bin/ruff check .
	$(VENV)/bin/ruff format --check .

mysql:
	@.ci/install-mysql

##@ Benchmarks
.PHONY: bench bench-table
bench: $(VENV)/.bench ## run the benchmarks beside their peers; BENCH_ARGS="--quick herd"
	@$(PY) -m benchmarks $(BENCH_ARGS)

bench-table: $(VENV)/.installed ## update docs/performance.md from the stored results
	@$(PY) -m benchmarks.table

##@ Build
.PHONY: wheel clean help
wheel: $(VENV)/.installed ## build the wheel in dist/
	$(PY) -m build --wheel --no-isolation

clean: demo-clean ## remove virtualenvs, caches and build output
	rm -rf .venv .venv-newest .mypy_cache .ruff_cache .pytest_cache .hypothesis dist

$(VENV)/.installed: requirements.txt pyproject.toml
	sh .ci/venv $(VENV) $(or $(PYTHON),$(error Python 3.11 or later is needed)) 'django>=5.2,<6'

.venv-newest/.installed: requirements.txt pyproject.toml
	sh .ci/venv .venv-newest $(or $(NEWEST),$(error Django 6 needs Python 3.12 or 3.13)) 'django>=6,<7'

$(VENV)/.browser $(VENV)/.deployment $(VENV)/.bench: $(VENV)/.%: $(VENV)/.installed
	sh .ci/venv $(VENV) $(PYTHON) 'django>=5.2,<6' --group $*
	@touch $@

help:
	@awk -F ':.*## ' '/^##@/ {print "\n" substr($$0, 5)} /^[a-z-]+:.*## / {printf "  make %-18s %s\n", $$1, $$2}' Makefile
