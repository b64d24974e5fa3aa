# "make help" lists the targets. CONTRIBUTING.md explains the test tiers.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build

# Never change go.mod or download another toolchain as a side effect. With -trimpath, all checkouts
# and the previous release share one build cache.
export GOFLAGS += -mod=readonly -trimpath
export GOTOOLCHAIN ?= local
# Tests need no debugging information, which takes time to compile and link.
lint test test-unit test-full test-status test-long soak: GOFLAGS += -gcflags=all=-dwarf=false
# The compiler and the analyzers then spend less time collecting garbage, as in scripts/test.sh.
lint: export GOGC ?= 300

ifdef PELORUS_MYSQL_PREFIX
export PELORUS_MYSQLD ?= $(PELORUS_MYSQL_PREFIX)/bin/mysqld
endif

BIN := bin/pelorus
TOOL := go tool -modfile=tools/go.mod
DEMO_DIR ?= pelorus-data
# AREA limits a test run to areas or package patterns. scripts/test.sh defines the areas.
AREA ?=
# SERVER runs the tests on another server version, such as mysql-8.4. scripts/server.sh lists them.
test test-full test-status test-long: export PELORUS_SERVER = $(SERVER)
# BUDGET, such as 30m, limits "make test-full" to its stalest tests. RUN selects them by name.
export BUDGET RUN
# FUZZ_TIME is how long "make test-long" runs each fuzz target.
FUZZ_TIME ?= 45s
# ROUNDS is how often "make table" injects each fault.
ROUNDS ?= 20
# DURATION is how long "make soak" starts new operations, and SOAK has more flags for it.
DURATION ?= 20m
SOAK ?=
# STATEMENTS is how many statements "make fuzz-sql" generates, for both flavors together.
STATEMENTS ?= 200000

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-14s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build bin/pelorus
	go build -o $(BIN) ./cmd/pelorus

.PHONY: dist
dist: ## build archives, deb and rpm packages and SBOMs in dist/ (ARCHS=amd64 selects one architecture)
	@DIST_SBOM=1 scripts/dist.sh dist $(or $(ARCHS),amd64 arm64)

.PHONY: image
image: ## build a container image in dist/, without a container engine (SERVER=mariadb-11.8)
	@scripts/image.sh dist $(or $(SERVER),mysql-8.4)

.PHONY: setup
setup: ## install the servers, clients and drivers that the tests need
	@scripts/setup.sh all

.PHONY: demo
demo: ## start a sharded, replicated cluster and load a sample shop
	@scripts/setup.sh server
	@$(MAKE) --no-print-directory build
	@$(BIN) up --detach --dir $(DEMO_DIR) --config examples/shop/cluster.yaml
	@go run ./examples/shop
	@printf '%s\n' '' 'Try these commands:' \
	  "  mysql -h 127.0.0.1 -P 15306 -u root shop      (or: $(BIN) sql --database shop)" \
	  "  $(BIN) explain --database shop 'SELECT * FROM orders WHERE customer_id = 7'" \
	  '  $(BIN) status' \
	  '  go run ./examples/shop -traffic      (then open the console link above to watch it)' \
	  '  $(BIN) reparent planned shop/-80' \
	  '  $(BIN) down --dir $(DEMO_DIR) --purge'

.PHONY: test-unit
test-unit: ## run the tests that need no database server
	@scripts/scratch.sh scripts/test.sh unit $(AREA)

.PHONY: test
test: lint setup ## run the commit gate: lint, unit tests, simulator, end-to-end paths on both flavors
	@scripts/scratch.sh scripts/test.sh gate $(AREA)

.PHONY: test-full
test-full: setup ## also run crash sweeps and fault matrices, stalest first (BUDGET=30m AREA=movement)
	@scripts/setup.sh versions
	@scripts/setup.sh apps
	@scripts/setup.sh java
	@scripts/setup.sh s3
	@scripts/setup.sh prometheus
	@scripts/setup.sh haproxy
	@scripts/setup.sh faults
	@scripts/setup.sh browser
	@scripts/scratch.sh scripts/test.sh full $(AREA)

.PHONY: test-status
test-status: ## summarize the recorded results of the full tier
	@scripts/test.sh status $(AREA)

.PHONY: test-long
test-long: setup ## run exhaustive sweeps, long outages and fuzzing; takes many hours without AREA
	@scripts/setup.sh versions
	@scripts/setup.sh apps
	@scripts/setup.sh java
	@scripts/setup.sh s3
	@scripts/setup.sh prometheus
	@scripts/setup.sh haproxy
	@scripts/setup.sh faults
	@scripts/setup.sh browser
	@scripts/test.sh long $(AREA)
	@$(if $(filter fault,$(or $(AREA),fault)),$(MAKE) --no-print-directory table)
	@scripts/fuzz.sh $(FUZZ_TIME) $$(scripts/test.sh packages $(AREA))

# All faults with 20 rounds take three to four hours. TABLE selects subtests by name.
TABLE_TESTS = ^(TestTable|TestFullDisk|TestShards|TestCrossCell)$$$(if $(TABLE),/^$(subst /,$$/^,$(TABLE))$$)
.PHONY: table
table: ## measure write downtime for each fault (TABLE=mysql/paused ROUNDS=5 selects one)
	@PELORUS_TIER=long PELORUS_ROUNDS=$(ROUNDS) go test -count=1 -timeout 6h -v \
	  -run '$(TABLE_TESTS)' ./test/fault | awk -f test/fault/table.awk

.PHONY: soak
soak: ## age one cluster under operations and faults (DURATION=45m SERVER=mariadb-10.11)
	@scripts/setup.sh server
	@$(MAKE) --no-print-directory build
	@server=$$(scripts/server.sh $(or $(SERVER),mysql-8.4)$(if $(SERVER),, || scripts/server.sh mariadb-10.11)); \
	  PELORUS_BIN=$$PWD/$(BIN) PELORUS_TIER=long PELORUS_SEED=$${PELORUS_SEED:-$$((RANDOM + 1))} scripts/scratch.sh \
	  go test -count=1 -timeout 0 -v -run TestSoak ./test/soak -duration $(DURATION) -server "$$server" $(SOAK)

.PHONY: fuzz-sql
fuzz-sql: setup ## compare 200,000 random statements and concurrent sessions with a single server
	@PELORUS_SEED=$${PELORUS_SEED:-$$((RANDOM + 1))} scripts/scratch.sh \
	  go test -count=1 -timeout 12h -v -run TestSQL//random ./test/sqlfuzz -statements $(STATEMENTS)

.PHONY: bench
bench: build ## measure the gateway, scaling, overload, large tables and resharding (BENCH=-quick takes two minutes)
	@scripts/setup.sh bench
	@go run ./test/bench -pelorus $(BIN) $(BENCH)

.PHONY: lint
lint: ## run gofmt, the style rules, vet, staticcheck and the protobuf checks
	@bad=$$(gofmt -l cmd examples internal operator test); \
	  if [ -n "$$bad" ]; then echo "run gofmt -w on these files:"; echo "$$bad"; exit 1; fi
	@PELORUS_TIER=unit go test -vet=off -count=1 ./test/arch
	@go vet ./...
	@$(TOOL) staticcheck ./...
	@$(TOOL) buf lint
	@scripts/breaking.sh

.PHONY: vulncheck
vulncheck: ## look for known vulnerabilities in the code that the binary calls (needs the network)
	go run golang.org/x/vuln/cmd/govulncheck@v1.11.0 ./cmd/pelorus

.PHONY: lint-workflows
lint-workflows: ## check the files in .github/workflows (needs actionlint, which conda-forge has)
	actionlint

.PHONY: generate
generate: ## regenerate the protobuf code and the reference pages
	$(TOOL) buf generate
	PELORUS_TIER=unit go test ./internal/cli ./internal/errcode ./internal/orch/analysis -rewrite

.PHONY: generate-operator
generate-operator: ## regenerate the Kubernetes resource's definition after a change in operator/api
	cd operator && go run sigs.k8s.io/controller-tools/cmd/controller-gen@v0.23.0 \
	  object crd paths=./api/... output:crd:dir=chart/crds

.PHONY: console
console: ## rebuild the web console in internal/control/web/dist from web/ (needs Node.js 26 or later)
	@scripts/setup.sh npm
	cd web && npm run --silent generate && npm run --silent check && npm run --silent build

.PHONY: clean
clean: ## stop the demo cluster (its data is kept) and remove bin/ and dist/
	@if [ -x $(BIN) ] && [ -d $(DEMO_DIR) ]; then $(BIN) down --dir $(DEMO_DIR); fi
	rm -rf bin dist
