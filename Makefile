# Run `make` to list the targets. `serve`, `test` and `lint` need only Python 3.11 or newer.

.DEFAULT_GOAL := help
SHELL := /bin/sh
MAKEFLAGS += --no-builtin-rules
# Without cached bytecode, every process that a test starts would recompile its imports.
unexport PYTHONDONTWRITEBYTECODE

BIN := .venv/bin
JS_TOOLS := scripts/javascript/node_modules
# GNU make 3.81, which macOS ships, lacks this option.
OUTPUT_SYNC := $(if $(filter output-sync,$(.FEATURES)),--output-sync)
PYTEST_ARGS ?=
BENCH_ARGS ?=
BACKEND ?=
CHAOS_ARGS ?=
PORT ?= 8000

.PHONY: help
help:
	@awk -F':.*## ' '/^##@ / { printf "\n%s\n", substr($$0, 5) } \
		/^[a-z][a-z-]*:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Start here

.PHONY: serve
serve: venv-runtime ## Start a local server on SQLite with a demo tenant (options: PORT=8000)
	@echo "Starting the server."
	@exec $(BIN)/restante serve --demo --port $(PORT)

.PHONY: test
test: venv ## Run the fast tests, in 2 to 3 minutes on two cores of a 2 GHz Xeon (options: PYTEST_ARGS="-k claim")
	@exec $(BIN)/python -m pytest --tier fast -n2 $(PYTEST_ARGS)

# macOS has fewer system calls than Linux, so one mypy run covers both.
.PHONY: lint
lint: venv ## Run ruff, djlint, the spell check, mypy, deptry and the import rules
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/djlint templates --check --lint
	$(BIN)/python scripts/check_spelling.py
	$(BIN)/mypy --platform darwin
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 sdk/python/restante_agent
	$(BIN)/deptry .
	$(BIN)/lint-imports --no-logo
	$(BIN)/python -m tests.architecture.check_test_imports

##@ Develop

.PHONY: format
format: venv ## Format the code and templates, and apply safe lint fixes
	$(BIN)/ruff check --fix-only .
	$(BIN)/ruff format .
	$(BIN)/djlint templates --reformat --quiet --warn

.PHONY: lint-js
lint-js: $(JS_TOOLS) ## Check the JavaScript's format, lint and types with Biome and TypeScript; needs npm
	$(JS_TOOLS)/.bin/biome ci --error-on-warnings
	$(JS_TOOLS)/.bin/tsc --project scripts/javascript

.PHONY: format-js
format-js: $(JS_TOOLS) ## Format the JavaScript, and apply safe lint fixes; needs npm
	$(JS_TOOLS)/.bin/biome check --write

$(JS_TOOLS): scripts/javascript/package-lock.json
	npm ci --prefix scripts/javascript --ignore-scripts --no-audit --no-fund
	@touch $@

.PHONY: venv
venv: ## Create the development environment in .venv
	@sh scripts/bootstrap.sh dev

.PHONY: venv-runtime
venv-runtime:
	@sh scripts/bootstrap.sh runtime

.PHONY: size
size: venv-runtime ## Count the lines of code, imports and docstrings in the server and the SDKs
	@$(BIN)/python scripts/size.py

.PHONY: screenshots
screenshots: venv ## Save a screenshot of every console page in screenshots/, and update the README's pictures
	@$(BIN)/python -m tests.end_to_end.browser.readme_images
	@exec $(BIN)/python -m tests.end_to_end.browser.screenshots

.PHONY: clean
clean: ## Delete .venv and the caches, but keep the data in instance/
	rm -rf .venv $(JS_TOOLS) .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage dist htmlcov
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

##@ Run more tests

.PHONY: ci
ci: venv ## Run CI's checks on this machine: lint, lint-js, test and test-integration
	@$(MAKE) --no-print-directory --jobs 3 $(OUTPUT_SYNC) lint lint-js collected test-tools
	@$(MAKE) --no-print-directory test
	@$(MAKE) --no-print-directory test-integration

# Compile the tests once, while mypy runs, instead of in each pytest worker.
.PHONY: collected
collected: venv
	@output=$$($(BIN)/python -m pytest --collect-only -qq -n 0 --backends sqlite 2>&1) || { echo "$$output"; exit 1; }

.PHONY: test-integration
test-integration: test-tools ## Run the other tests of CI, with MySQL, MariaDB, a browser and both SDKs
	@exec $(BIN)/python -m pytest --tier integration $(PYTEST_ARGS)

# The longest of these tests may take an hour on a busy machine.
LONG_TESTS := -o faulthandler_timeout=3660

.PHONY: test-rest
test-rest: venv ## Run the tests that CI leaves out
	@$(BIN)/python -m tests.fetch_tools --all
	@exec $(BIN)/python -m pytest --tier rest $(LONG_TESTS) $(PYTEST_ARGS)

.PHONY: test-all
test-all: venv ## Run the tests of test, test-integration and test-rest (options: PYTEST_ARGS=--all-databases)
	@$(BIN)/python -m tests.fetch_tools --all
	@exec $(BIN)/python -m pytest $(LONG_TESTS) $(PYTEST_ARGS)

.PHONY: coverage
coverage: ## Run test-all, and report branch coverage in htmlcov/
	@PYTEST_ADDOPTS="--cov --cov-report=term --cov-report=html" $(MAKE) --no-print-directory test-all

.PHONY: test-older-mysql
test-older-mysql: venv ## Repeat the schema, race and upgrade tests on MySQL 8.0 and 8.4 (options: VERSIONS=8.4)
	@for version in $(or $(VERSIONS),8.0 8.4); do \
		RESTANTE_TEST_MYSQL_VERSION=$$version $(BIN)/python -m pytest -n0 --backends mysql -k mysql --min-passed 201 \
			tests/databases/migrations tests/databases/races tests/restante/storage $(PYTEST_ARGS) || exit 1; done

# All migrations take about a minute there, and some tests run them twice.
ON_OCEANBASE := -n0 --backends oceanbase -k oceanbase --timeout 900 $(LONG_TESTS)

.PHONY: test-oceanbase
test-oceanbase: venv ## Repeat the schema and delivery tests on seekdb, the single-node edition of OceanBase
	@$(BIN)/python -m pytest $(ON_OCEANBASE) --min-passed 6 $(PYTEST_ARGS) \
		tests/databases/migrations/test_frozen.py \
		tests/databases/migrations/test_full_database.py \
		tests/databases/migrations/test_upgrade.py::test_first_upgrade_completes_after_interruptions \
		tests/databases/migrations/test_upgrade.py::test_upgrade_stops_when_it_loses_the_lock \
		tests/end_to_end/acceptance/test_leak_test.py
	@exec $(BIN)/python -m pytest $(ON_OCEANBASE) --min-passed 400 $(PYTEST_ARGS) \
		tests/blueprints/admin/test_erasure.py \
		tests/databases/races \
		tests/end_to_end/progress \
		tests/restante/notifications/test_tailer.py \
		tests/restante/reporting/test_event_search.py \
		tests/restante/storage/mysql/test_lost_commits.py \
		tests/restante/storage/mysql/test_oceanbase.py

.PHONY: test-tools
test-tools: venv ## Download the programs that the slower tests need; as root, also install MariaDB and Chromium
	@$(BIN)/python -m tests.fetch_tools

##@ Simulate faults and load

.PHONY: chaos
chaos: venv ## Inject faults under load and check the guarantees (options: BACKEND=mariadb/mysql/sqlite/cluster/oceanbase SECONDS=60 SEED=7 BROKEN=no_fence)
	@exec $(BIN)/python -m tests.simulations.chaos.run $(or $(BACKEND),mariadb) --seconds $(or $(SECONDS),60) \
		$(if $(SEED),--seed $(SEED)) $(if $(BROKEN),--broken $(BROKEN)) $(CHAOS_ARGS)

.PHONY: model
model: venv ## Compare random sequences of operations with a reference model (options: BACKEND=sqlite/mariadb/mysql/oceanbase SECONDS=60 SEED=7)
	@exec $(BIN)/python -m tests.simulations.model.run $(or $(BACKEND),sqlite) --seconds $(or $(SECONDS),60) \
		$(if $(SEED),--seed $(SEED))

.PHONY: stress
stress: venv ## Run random concurrent writes and check the guarantees (options: BACKEND=mariadb/mysql/sqlite SECONDS=60 SEED=7)
	@exec $(BIN)/python -m tests.simulations.chaos.stress $(or $(BACKEND),mariadb) --seconds $(or $(SECONDS),60) \
		$(if $(SEED),--seed $(SEED)) $(if $(BROKEN),--broken $(BROKEN)) $(CHAOS_ARGS)

.PHONY: fuzz
fuzz: venv ## Send hostile input to every endpoint (options: BACKEND=sqlite/mariadb/mysql SECONDS=60 SEED=7)
	@exec $(BIN)/python -m tests.simulations.fuzz.run $(or $(BACKEND),sqlite) --seconds $(or $(SECONDS),60) \
		$(if $(SEED),--seed $(SEED))

.PHONY: crash-test
crash-test: venv ## Post 726 signed GitHub webhooks for offline agents while killing processes (options: BACKEND=mariadb/mysql/sqlite)
	@exec $(BIN)/python -m tests.end_to_end.acceptance.full crashes $(BACKEND)

.PHONY: acceptance
acceptance: venv ## Run the full-size acceptance tests on MariaDB and MySQL
	@for backend in mariadb mysql; do \
		$(BIN)/python -m tests.simulations.chaos.run $$backend --seconds 480 --only-crashes && \
		$(BIN)/python -m tests.end_to_end.acceptance.full crashes $$backend || exit 1; done
	@for backend in postgresql mariadb mysql; do \
		$(BIN)/python -m tests.end_to_end.acceptance.full outbox $$backend || exit 1; done
	@exec $(BIN)/python -m pytest --full tests/end_to_end/browser

.PHONY: drill
drill: venv ## Rehearse a schema upgrade, a rolling restart and a restore from backup (options: BACKEND=mariadb/mysql SEED=7)
	@$(BIN)/python -m tests.simulations.chaos.rolling $(or $(BACKEND),mariadb) $(if $(SEED),--seed $(SEED))
	@exec $(BIN)/python -m tests.simulations.chaos.restoring $(or $(BACKEND),mariadb)

.PHONY: herd
herd: venv ## Restart the server while 10,000 agents are connected (options: BACKEND=mariadb/mysql AGENTS=10000 SEED=7)
	@exec $(BIN)/python -m tests.simulations.chaos.herd $(or $(BACKEND),mariadb) --agents $(or $(AGENTS),10000) \
		$(if $(SEED),--seed $(SEED))

.PHONY: soak
soak: venv ## Use every feature for an hour, and check that nothing keeps growing (options: BACKEND=mariadb/mysql/sqlite SECONDS=3600)
	@exec $(BIN)/python -m tests.simulations.soak.run $(or $(BACKEND),mariadb) --seconds $(or $(SECONDS),3600)

.PHONY: bench
bench: venv ## Run the benchmarks, in a little over two hours
	@exec $(BIN)/python -m bench $(BENCH_ARGS)

##@ Release

.PHONY: lock
lock: ## Regenerate the two lock files
	sh scripts/lock.sh

.PHONY: audit
audit: venv-runtime ## Check the locked and vendored dependencies for known vulnerabilities; needs npm and the network
	@$(BIN)/python scripts/audit.py

.PHONY: dist
dist: venv-runtime ## Build the wheels, source archives and npm package in dist/; needs git and npm (options: TAG=v1.2.3 REPOSITORY_URL=...)
	@$(BIN)/python scripts/build_dist.py --tag "$$TAG" --repository-url "$$REPOSITORY_URL"

.PHONY: dist-test
dist-test: venv ## Check the packages in dist/, and run each one in a clean environment (options: PYTHON=python3.15)
	@exec $(BIN)/python -m pytest --artifacts=dist --backends sqlite -n0 tests/end_to_end/packaging/test_artifacts.py \
		tests/end_to_end/packaging/test_wheels.py::test_wheels_work_with_the_newest_allowed_dependencies $(PYTEST_ARGS)

.PHONY: image-test
image-test: venv ## Build the container image, and run it and the Compose file in a private Docker engine (as root)
	@exec $(BIN)/python -m tests.end_to_end.image.run
