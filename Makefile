# The front door. `make` alone lists the targets; CI calls the same ones.

CARGO ?= cargo
TOOLS := $(CURDIR)/target/tools
DIST := $(CURDIR)/target/dist
DENY_VERSION := 0.20.2
FUZZ_SECONDS ?= 60
COMPOSE ?= $(shell if docker compose version >/dev/null 2>&1; then echo docker compose; else echo docker-compose; fi)
COMPOSE_FILE := docker/docker-compose.yml
SEEDS ?= 1..101
NIGHT ?= 10000..40000
MINUTES ?= 10
N ?= 2
QUICK ?=
TESTS ?=
BUILD_FLAGS ?=

.PHONY: help run test verify fix build dist bench micro sim sim-night teeth up scale down test-docker fuzz

help: ## List the targets
	@awk 'BEGIN {FS = ":.*## "} /^[a-z-]+:.*## / {printf "  make %-12s %s\n", $$1, $$2}' Makefile

run: build ## Start a three-node mesh on this machine (release build; Ctrl-C stops it)
	./target/release/keyval local

test: build ## Run all tests: facts, stories, random seeds, real processes (of the release build); some: make test TESTS="--test scenarios"
	KEYVAL_BINARY=$(CURDIR)/target/release/keyval $(CARGO) test --locked $(TESTS)

# With the examples, dependencies have the features that tests give them: so all three look at the same ones, which are checked once.
verify: ## Check format, lints, docs and licences; changes nothing
	$(CARGO) fmt --check
	$(CARGO) clippy --locked --lib --bins --examples -- -D warnings
	$(CARGO) clippy --locked --all-targets --features planted -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --lib --examples --no-deps --document-private-items --quiet
	$(MAKE) --no-print-directory $(TOOLS)/bin/cargo-deny
	$(CARGO) fetch --locked --quiet
	$(TOOLS)/bin/cargo-deny --offline --log-level error check licenses bans sources
	@docker/advisories.sh $(TOOLS)/bin/cargo-deny

fix: ## Format, and apply what the linter can mend by itself
	$(CARGO) fmt
	$(CARGO) clippy --fix --allow-dirty --allow-staged --all-targets
	$(CARGO) fmt

build: ## Build the release binary
	$(CARGO) build --release --locked $(BUILD_FLAGS)

# The compiler is told what nodes do often under a load, and lays them out for that. The load is our own; what the client itself does is left out, and
# no other server is measured: none is on this PATH. The compiler would warn of
# each function that it shaped otherwise the second time, and that goes without a lesson: that does no harm.
dist: ## Build the binary for production, target/dist/release/keyval: an eighth to a fifth less CPU, for a quarter of an hour
	rustup component add llvm-tools
	rm -rf $(DIST)/seen
	CARGO_PROFILE_RELEASE_DEBUG=false RUSTFLAGS=-Cprofile-generate=$(DIST)/seen $(CARGO) build --release --locked --target-dir $(DIST)/learner
	echo $$$$ >$(DIST)/client && PATH= LLVM_PROFILE_FILE=$(DIST)/seen/%p.profraw exec $(DIST)/learner/release/keyval bench run --quick --seconds 0.15 compare replicated archive moves --filter value=64,budget --out $(DIST)/lesson.json
	rm $(DIST)/seen/$$(cat $(DIST)/client).profraw
	"$$(rustc --print target-libdir)"/../bin/llvm-profdata merge -o $(DIST)/learnt.profdata $(DIST)/seen/*.profraw
	KEYVAL_BUILT_BY="make dist" CARGO_PROFILE_RELEASE_DEBUG=false RUSTFLAGS="-Cprofile-use=$(DIST)/learnt.profdata -Cllvm-args=-no-pgo-warn-mismatch" $(CARGO) build --release --locked --target-dir $(DIST)

bench: $(if $(QUICK),build,dist) ## Measure beside Redis, Valkey and etcd where installed; docs/performance.md has the outcome: make bench QUICK=1
	@mkdir -p benches/results
	out=benches/results/$$(date -u +%Y-%m-%d)-$$(git describe --always --dirty --abbrev=12 --exclude='*')$(if $(QUICK),-quick).json; \
	keyval=target/$(if $(QUICK),,dist/)release/keyval; \
	$$keyval bench run $(if $(QUICK),--quick) --out $$out && $$keyval bench report $$out

micro: ## Codec, keyspace, chain step and placement, each beside its last run here; and the bytes that a key takes
	$(CARGO) bench --locked --bench '*'
	$(CARGO) test --locked --release --test memory -- --ignored --nocapture

sim: build ## Random worlds under the checkers, about a minute of them: make sim SEEDS=1..101 MINUTES=10
	./target/release/keyval sim run --seeds $(SEEDS) --minutes $(MINUTES)

sim-night: build ## The same for hours, and what all such runs of this commit came to: make sim-night NIGHT=10000..40000
	@mkdir -p target/tallies
	./target/release/keyval sim run --seeds $(NIGHT) --minutes $(MINUTES) --tally target/tallies/$$(git describe --always --dirty --abbrev=12).json

fuzz: ## Hostile bytes for all that reads bytes: make fuzz FUZZ_SECONDS=60 (for each target)
	fuzz/run.sh $(FUZZ_SECONDS)

teeth: ## Plant known bugs, one at a time, and see that random worlds find each: make teeth BUGS="early-ack resent"
	$(CARGO) build --profile teeth --features planted --locked
	./target/teeth/keyval sim teeth $(BUGS)

up: ## Start a founder and two drones in containers
	$(COMPOSE) -f $(COMPOSE_FILE) up -d --build

scale: ## Run N drones beside the founder: make scale N=5
	$(COMPOSE) -f $(COMPOSE_FILE) up -d --no-recreate --scale drone=$(N)

down: ## Stop the containers; the founder's volume stays
	$(COMPOSE) -f $(COMPOSE_FILE) down

test-docker: ## Play the compose file: up, HELLO, scale, kill (skipped where no engine can be had)
	docker/test.sh

$(TOOLS)/bin/cargo-deny:
	CARGO_PROFILE_DEV_DEBUG=false $(CARGO) install cargo-deny --version $(DENY_VERSION) --locked --debug --quiet --root $(TOOLS)
