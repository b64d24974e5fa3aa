# Pelorus. `make help` lists the targets; README.md is the place to start.
SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := build

# Quiet, reproducible runs: no telemetry, no network for modules that are in the cache already.
export GOFLAGS ?= -mod=readonly
export GOTOOLCHAIN ?= local
# The race detector waits a second at the end of each package for goroutines that are left; goleak sees to those.
export GORACE ?= atexit_sleep_ms=0

ifdef PELORUS_MYSQL_PREFIX
export PELORUS_MYSQLD ?= $(PELORUS_MYSQL_PREFIX)/bin/mysqld
endif

BIN := bin/pelorus
# The program that tests of whole clusters start: built once for all of them.
TEST_BIN := bin/pelorus-test
WITH_PROGRAM := PELORUS_BIN=$(CURDIR)/$(TEST_BIN)
MODULE := github.com/pelorusdb/pelorus
TOOL := go tool -modfile=tools/go.mod
# Two test binaries at a time: the tests start real servers, and the smallest supported machine has two cores.
TEST_P ?= 2
DEMO_DIR ?= pelorus-data
# What `make test-long` runs: longer outages, runs and hostile input (PELORUS_LONG), the table of faults, then each of some thirty fuzz targets for
# FUZZ_TIME, together with building them about 25 minutes. Packages of internal and cmd run with the race detector, the rest one at a time.
LONG ?= ./internal/... ./cmd/... ./test/... ./examples/...
# What one package may take there. On two cores the simulator's seeds alone take half an hour, and the sweeps of test/reshard hours.
LONG_TIME ?= 12h
FUZZ_TIME ?= 45s
ROUNDS ?= 20
LONG_UNIT = $(filter ./internal/% ./cmd/%,$(LONG))
LONG_SERVERS = $(filter-out $(LONG_UNIT),$(LONG))
# Packages of small clusters that mostly wait: TEST_P of them at a time, the longest first. What measures, loads the machine or is not named here runs alone.
LIGHT := $(addprefix $(MODULE)/test/,reshard orchestrator rejoin cluster findings repair claims reparent operator ledger servers verify)
ALONE = $(filter-out $(LIGHT),$(shell go list ./test/... ./examples/...))
# Packages of much arithmetic without a goroutine (test/arch sees to that): the race detector has nothing to find there and makes them slower
# by far. `make test-long` has it on nevertheless.
PURE := ./internal/orch/analysis ./internal/orch/decision
RACING = $(filter-out $(PURE:.%=$(MODULE)%),$(shell go list ./internal/... ./cmd/...))
UNIT = $(VET) -p $(TEST_P) -timeout 15m -race $(RACING) -- $(VET) -p $(TEST_P) -timeout 15m $(PURE)
SERVERS = $(VET) -p $(TEST_P) -count=1 -timeout 35m $(LIGHT) -- $(VET) -p 1 -count=1 -timeout 25m $(ALONE)
# What is said of allocations and memory can't be measured under the race detector: these run once more without it.
MEMORY = $(VET) -count=1 -timeout 10m -run 'AllocatesNothing|AreSmall|ThousandShards' ./internal/gateway/session ./internal/mysql/wire ./internal/orch/loop

.PHONY: help
help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

.PHONY: build
build: ## build bin/pelorus
	go build -o $(BIN) ./cmd/pelorus

.PHONY: program
program:
	@go build -o $(TEST_BIN) ./cmd/pelorus

.PHONY: setup
setup: ## install what the tests and the demo need and this machine lacks (apt; MySQL beside it)
	@scripts/setup.sh all

.PHONY: demo
demo: ## a sharded, replicated cluster with a sample shop, from nothing
	@scripts/setup.sh server
	@$(MAKE) --no-print-directory build
	@$(BIN) up --detach --dir $(DEMO_DIR) --config examples/shop/cluster.yaml
	@go run ./examples/shop
	@printf '%s\n' '' 'Your turn:' \
	  "  mysql -h 127.0.0.1 -P 15306 -u root shop      (or: $(BIN) sql --keyspace shop)" \
	  "  $(BIN) explain --keyspace shop 'SELECT * FROM orders WHERE customer_id = 7'" \
	  '  $(BIN) status' \
	  '  $(BIN) reparent planned shop/-80' \
	  '  $(BIN) down --dir $(DEMO_DIR) --purge'

# What lint has checked already is not vetted again.
.PHONY: test
test: VET = -vet=off
test: setup lint program ## everything that must hold before a commit: lint, unit tests, tests on real servers
	@$(WITH_PROGRAM) scripts/scratch.sh go run ./test/summary $(UNIT) -- $(MEMORY) -- $(SERVERS)

.PHONY: test-unit
test-unit: ## the unit tests alone
	@scripts/scratch.sh go run ./test/summary $(UNIT)

.PHONY: test-long
test-long: setup program ## the tests in their long form, the table of faults, fuzzing of each parser: many hours (LONG=./test/sim: a part)
	@PELORUS_LONG=1 $(WITH_PROGRAM) go run ./test/summary $(if $(LONG_UNIT),-p $(TEST_P) -timeout $(LONG_TIME) -race $(LONG_UNIT)) -- $(MEMORY) -- $(if $(LONG_SERVERS),-p 1 -count=1 -timeout $(LONG_TIME) $(LONG_SERVERS))
	@$(if $(filter ./test/... ./test/fault%,$(LONG)),$(MAKE) --no-print-directory table)
	@scripts/fuzz.sh $(FUZZ_TIME) $(LONG)

# All of it with 20 rounds takes three to four hours. A part of it, by the names of TestTable, TestFullDisk, TestShards and TestCrossCell: TABLE=mysql/host_cut_off ROUNDS=5, TABLE='mariadb/control_killed.*'.
TABLE_TESTS = ^(TestTable|TestFullDisk|TestShards|TestCrossCell)$$$(if $(TABLE),/^$(subst /,$$/^,$(TABLE))$$)
.PHONY: table
table: ## how long writes stay away when something breaks: ROUNDS of each fault, median and worst, as a table at the end (TABLE=mysql/paused: a part)
	@PELORUS_LONG=1 PELORUS_ROUNDS=$(ROUNDS) go test -count=1 -timeout 6h -v -run '$(TABLE_TESTS)' ./test/fault | awk -f test/fault/table.awk

.PHONY: bench
bench: build ## sysbench: direct, through Pelorus, through MySQL Router, taking turns (BENCH="-quick": two minutes)
	@scripts/setup.sh bench
	@go run ./test/bench -pelorus $(BIN) $(BENCH)

.PHONY: lint
lint: ## gofmt, vet, staticcheck, buf
	@bad=$$(gofmt -l $$(git ls-files '*.go')); if [ -n "$$bad" ]; then echo "not gofmt-ed (run gofmt -w):"; echo "$$bad"; exit 1; fi
	@go vet ./...
	@$(TOOL) staticcheck ./...
	@$(TOOL) buf lint
	@scripts/breaking.sh

.PHONY: generate
generate: ## write the generated code again from proto/
	$(TOOL) buf generate

.PHONY: clean
clean: ## stop the cluster in pelorus-data, which stays, and remove what was built
	@if [ -x $(BIN) ] && [ -d $(DEMO_DIR) ]; then $(BIN) down --dir $(DEMO_DIR); fi
	rm -rf bin
