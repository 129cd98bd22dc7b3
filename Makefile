# make demo · test · test-all · check · soak · bench · bench-parts · docs      (two commands are enough: make demo, make test)
# python-neo-lzf and Ray have no wheels for Python 3.15 yet, so `.python-version` names 3.14.
PYTHON ?= $(shell command -v python$$(cat .python-version) || echo python3)
BIN := .venv/bin
STAMP := .venv/.ready
DEMO_STAMP := .venv/.demo-ready
TEST_STAMP := .venv/.test-ready
# Tests start hundreds of processes; without cached bytecode each would compile the package again.
unexport PYTHONDONTWRITEBYTECODE
# pip would compile every file, on one core. Python compiles those that are used when it first imports them.
PIP_INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile
INSTALL_QUORATE := $(PIP_INSTALL) --no-deps --no-build-isolation -e .

.PHONY: demo test test-all test-ci test-rest test-steps rotation bounds acceptance check soak sim bench bench-parts docs fast slow quick lint types layers setup test-setup docs-setup audit release

setup: $(STAMP)
test-setup: $(TEST_STAMP)

$(BIN)/python:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || { echo "quorate needs Python 3.14 or newer; name it with PYTHON="; exit 1; }
	@$(PYTHON) -m venv .venv

$(STAMP): requirements.lock pyproject.toml | $(BIN)/python
	@echo "Installing the locked dependencies (once, about two minutes) ..."
	@$(PIP_INSTALL) --require-hashes -r requirements.lock
	@$(INSTALL_QUORATE)
	@touch $(STAMP) $(TEST_STAMP) $(DEMO_STAMP)

# The core, the extra `demo`, the build backend, and all that they require. A test keeps the list exact.
DEMO_PACKAGES := annotated-doc annotated-types anycrc apsw asgiref cronsim django django-stubs-ext django-tasks \
  editables google-crc32c greenlet gunicorn h11 hatchling hiredis lmdb lupa markdown-it-py mdurl msgspec packaging \
  pathspec pluggy psycopg psycopg-binary pydantic pydantic-core pygments python-neo-lzf rich shellingham snowballstemmer \
  sortedcontainers sqlparse tomli-w tomlkit trove-classifiers typer typing-extensions typing-inspection uvloop \
  xxhash

# The same for the group `test` of pyproject.toml, without those above.
TEST_PACKAGES := anyio asyncpg attrs blinker certifi cffi charset-normalizer click cryptography \
  djangorestframework dnspython execnet fastapi flask h2 hpack httpcore httpx hyperframe hypothesis idna iniconfig \
  itsdangerous jinja2 markupsafe numpy openfeature-sdk opentelemetry-api psycopg2-binary pycparser pynacl pytest \
  pytest-django pytest-xdist pyyaml redis requests sqlalchemy starlette urllib3 watchfiles werkzeug

# install_locked NAMES: installs Quorate, and only these packages of the lock file.
define install_locked
@awk -F== '/^[a-z]/ { wanted = index(" $(1) ", " " $$1 " ") } wanted' requirements.lock > $@.lock
@$(PIP_INSTALL) --require-hashes -r $@.lock
@$(INSTALL_QUORATE)
endef

$(DEMO_STAMP): requirements.lock pyproject.toml | $(BIN)/python
	@echo "Installing the locked dependencies of the demo (once) ..."
	$(call install_locked,$(DEMO_PACKAGES))
	@touch $(DEMO_STAMP)

$(TEST_STAMP): requirements.lock pyproject.toml | $(BIN)/python
	@echo "Installing the locked dependencies of the tests (once) ..."
	$(call install_locked,$(DEMO_PACKAGES) $(TEST_PACKAGES))
	@touch $(TEST_STAMP) $(DEMO_STAMP)

# On a real PostgreSQL if one is installed. With the planted bug: make demo BUG=1
demo: $(DEMO_STAMP)
	@option=$$($(BIN)/python tools/demo_option.py) && $(BIN)/quorate demo $$option $(if $(filter-out 0,$(BUG)),--bug)

PYTEST := $(BIN)/python -m pytest -n auto -q --dist worksteal --repeat-real $(PYTEST_OPTIONS)
LONG := --long -o faulthandler_timeout=3600

# Races, tickets, a real cluster under faults, and the fast tests of the packages. tests/tiers.py selects them.
test: $(TEST_STAMP)
	@$(PYTEST) --tier test

# The tests that `.ci/run` adds.
test-ci: $(STAMP)
	@$(PYTEST) --tier ci

# What `make test` leaves out.
test-rest: $(STAMP)
	@$(PYTEST) $(LONG) --tier rest

# Every feature of the three steps: races, tasks, and the PostgreSQL that the cluster runs.
test-steps: $(STAMP)
	@$(PYTEST) $(LONG) --tier steps

test-all: $(STAMP)
	@$(PYTEST) $(LONG)

# Five minutes of the files with long tests, in an order that the commit chooses. A part of `.ci/run`.
rotation: $(STAMP)
	@$(BIN)/python -m tests.gate rotation --fresh --minutes $(or $(MINUTES),5)

# `make bounds`, `acceptance` and `soak` continue where they stopped: [ONLY="tests/sim tests/unit"] [MINUTES=30] [FRESH=1] [STATUS=1]
GATE_OPTIONS = $(if $(ONLY),--only $(ONLY)) $(if $(MINUTES),--minutes $(MINUTES)) \
  $(if $(filter-out 0,$(FRESH)),--fresh) $(if $(filter-out 0,$(STATUS)),--status)

# Enforces the bounds on time and rate. It needs a quiet machine.
bounds: $(STAMP)
	@$(BIN)/python -m tests.gate bounds $(GATE_OPTIONS)

# The complete test suites of other projects; `make test-all` runs their short parts.
acceptance: $(STAMP)
	@$(BIN)/python -m tests.gate acceptance $(GATE_OPTIONS)

quick: $(STAMP)
	@$(BIN)/python -m pytest -n auto -q -m "not slow"

lint: $(STAMP)
	@$(BIN)/ruff format --check src tests benchmarks tools examples
	@$(BIN)/ruff check src tests benchmarks tools examples

types: $(STAMP)
	@$(BIN)/mypy
	@$(BIN)/pyright

layers: $(STAMP)
	@$(BIN)/lint-imports

check: lint types layers test-all

# Local clusters beside each other, in alternation.
bench: $(STAMP)
	@$(BIN)/quorate lab bench

# The checkers, then data structures and protocol machines; one alone: .venv/bin/python -m benchmarks parts clocks
bench-parts: $(STAMP)
	@$(BIN)/python -m benchmarks check
	@$(BIN)/python -m benchmarks parts

# Sphinx has an environment of its own. A warning fails the build, such as for a broken link or an unlisted page.
SITE := .cache/site
$(SITE)/.ready: tools/site/requirements.lock tools/site/package-lock.json | $(BIN)/python
	@command -v npm >/dev/null || { echo "make docs needs Node.js 26 and npm, which fetches the script for diagrams"; exit 1; }
	@echo "Installing the locked tools of the manual (once) ..."
	@$(BIN)/python -m venv --clear $(SITE)
	@$(SITE)/bin/pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r tools/site/requirements.lock
	@cp tools/site/package.json tools/site/package-lock.json $(SITE)
	@npm ci --prefix $(SITE) --loglevel error --ignore-scripts --no-audit --no-fund
	@touch $@

docs-setup: $(SITE)/.ready

docs: $(STAMP) $(SITE)/.ready
	@rm -rf out/docs docs/reference/api
	@$(BIN)/python tools/api_reference.py docs/reference/api
	@$(SITE)/bin/sphinx-build --quiet --fail-on-warning --fresh-env --conf-dir tools/site --doctree-dir $(SITE)/trees . out/docs
	@echo "The manual is in out/docs/index.html"

# The checkers' hottest modules compiled from the same source (needs a C compiler), and back.
fast: $(STAMP)
	@$(BIN)/python tools/compile_hot.py

slow: $(STAMP)
	@$(BIN)/python tools/compile_hot.py --remove

# These tools have an environment of their own, so that their dependencies do not constrain ours.
TOOLS := .cache/release/bin
$(TOOLS)/pip-audit:
	@$(PYTHON) -m venv .cache/release
	@$(TOOLS)/pip install --quiet --disable-pip-version-check pip-audit==2.10.1 cyclonedx-bom==7.5.0

# Known vulnerabilities of the locked dependencies. Fails if the database cannot be reached.
audit: $(TOOLS)/pip-audit
	@$(TOOLS)/pip-audit --strict --disable-pip --require-hashes --vulnerability-service osv -r requirements.lock

# Writes dist/ and uploads nothing: make release [COMPILED=1]
release: audit check
	@$(BIN)/python tools/release.py $(if $(COMPILED),--compiled)

# One seed again, with all that happened: make sim SEED=7 [LEVEL=core]
SEED ?= 1
LEVEL ?= loop
sim: $(STAMP)
	@$(BIN)/quorate lab sim --seed $(SEED) --level $(LEVEL) --trace

# New seeds for this many hours, then the long searches and the fuzzers: make soak HOURS=8
HOURS ?= 1
# atheris is not in the lock file, because it has few wheels.
soak: $(STAMP)
	@$(BIN)/python -m pip install --quiet --disable-pip-version-check atheris==3.0.0
	@$(BIN)/python -m tests.gate soak --hours $(HOURS) $(GATE_OPTIONS)
