# What a user runs. Each target does its own set-up.
CARGO ?= cargo
export CARGO_TERM_COLOR ?= auto
# Incremental compilation adds half to a first build. Set it to true if you run `make test` after each edit.
export CARGO_PROFILE_DEV_INCREMENTAL ?= false
# Where deploy/setup.sh puts what it does not install.
export PATH := $(PATH):$(CURDIR)/target/tools/usr/bin

.PHONY: all setup demo clean-demo test test-slow test-all lint debug harness bench sim sim-bugs hosts programs chaos upgrade \
	rehearsals zoo distribution overlap compare walk crash-matrix deb link

# A suite also fails if it misses a target for time, memory or CPU. With MEASURE= it only reports that.
MEASURE ?= --measure

# What is installed.
all:
	$(CARGO) build --release

# Debian packages that are missing; nothing else is changed on the machine.
setup:
	./deploy/setup.sh

# Compiled as for the tests, which then have most of it. What is not needed for a first look is left out.
demo:
	@./deploy/setup.sh demo
	@echo "compiling relupd, relupctl and the demo: some five minutes the first time"
	nice -n 19 ./deploy/samples.sh guestbook & \
		$(CARGO) build --workspace --all-features --bin relupd --bin relupctl --bin chaos-demo && wait $$!
	./target/debug/chaos-demo --directory target/demo $(if $(KEEP),--keep)

# Ends the cluster that `make demo KEEP=1` has left running.
clean-demo:
	./target/debug/chaos-demo --directory target/demo --stop

# What every change must pass.
test: setup
	./deploy/test.sh

# The tests that are marked as slow.
test-slow: setup
	./deploy/test.sh slow

# Everything else; takes hours, and resumes where it was stopped. Some suites alone: make test-all SUITES="sim zoo"
test-all:
	./deploy/setup.sh test-all
	./deploy/test-all.sh $(SUITES)

# Some lints alone: make lint LINTS="format shell"
lint:
	./deploy/setup.sh lint
	./deploy/lint.sh $(LINTS)

debug:
	$(CARGO) build --workspace --all-features

# The programs that play and measure. Always with the same packages, so that cargo compiles each library once.
harness:
	$(CARGO) build --release -p relupd -p relupctl -p chaos-tests

bench: setup harness
	./target/release/chaos-bench --directory target/bench

# The seeded simulator over the daemon's own code; its figures go to target/sim/report.json. Memory that is freed stays
# with the process: a thousand nodes take the same pages again and again.
SEEDS ?= 1000
FIRST_SEED ?= 1
sim:
	$(CARGO) build --profile simulation -p relupd-sim
	./node/sim/released/run.sh target/simulation/relupd-sim 250 $(FIRST_SEED)
	MIMALLOC_PURGE_DELAY=-1 ./target/simulation/relupd-sim $(MEASURE) --from $(FIRST_SEED) --seeds $(SEEDS) \
		--report target/sim/report.json

# Each deliberate bug in node/sim/bugs must break a promise; before `make sim`, whose report takes the figures.
sim-bugs:
	./node/sim/bugs/run.sh $(BUGS)

# The packaged programs and the test harness. Only a run that measures needs an optimised harness.
HARNESS = ./target/$(if $(MEASURE),release,debug)
HOSTS = $(HARNESS)/chaos-hosts --programs target/dist
hosts: programs $(if $(MEASURE),harness,debug)

# What the package holds.
programs:
	$(CARGO) build --profile dist -p relupd -p relupctl

# Real systemd hosts, broken in many ways; needs root. All of it: make chaos FULL=1; where that was stopped, GO_ON=1 goes on.
chaos: setup hosts
	mkdir -p target/chaos
	$(HOSTS) $(MEASURE) --hosts 5 --report target/chaos/report.json chaos $(if $(FULL),--full) $(if $(GO_ON),--go-on)
	$(HOSTS) $(MEASURE) --hosts 5 --report target/chaos/report.json moves
	$(HOSTS) $(MEASURE) --hosts 3 --report target/chaos/report.json servicing
	$(HOSTS) $(MEASURE) --hosts 1 --report target/chaos/report.json audit
	$(if $(FULL),$(MAKE) distribution overlap upgrade rehearsals)

# relupd itself, rolled over real systemd hosts that serve an app: from each released version to today's and back, one that
# does not start, and a power cut in the middle. Needs root.
upgrade: setup hosts
	mkdir -p target/chaos
	for version in $(or $(RELEASED),$$(./deploy/released.sh)); do \
		released=$$(./deploy/released.sh $$version programs) && $(HARNESS)/chaos-hosts $(MEASURE) --programs $$released \
			--hosts 4 --report target/chaos/upgrade-$$version.json upgrade --to target/dist || exit 1; \
	done

# What operations.md tells an administrator to do, done: lost quorums, a lost cluster, the Ansible role. Needs root.
rehearsals: hosts
	./deploy/setup.sh test-all
	$(HOSTS) --hosts 3 recovery
	$(HOSTS) --hosts 2 recovery
	$(HOSTS) --hosts 3 ansible

# Ordinary releases, each rolled through everything on a real systemd host while it is used. Needs root. OTP=27 and OTP=29
# build and run them on the Debian that has it; those that are named go alone: make zoo RELEASES="mnesia umlauts"
zoo: setup hosts
	$(HARNESS)/chaos-zoo --programs target/dist --report target/zoo/report.json $(if $(OTP),--otp $(OTP)) $(RELEASES)

# The Erlang clusters of two apps on real systemd hosts: from plain distribution to TLS, faults, strangers. Needs root.
# OTP=27 or OTP=29 as for the zoo; IPV6=1 gives the cluster such addresses.
distribution: setup hosts
	mkdir -p target/bench
	$(HOSTS) $(MEASURE) --hosts 3 --report target/bench/report.json distribution $(if $(OTP),--otp $(OTP)) $(if $(IPV6),--ipv6)

# Restarts without a gap on real systemd hosts, by a passed socket and by a redirect, under load. Needs root.
overlap: setup hosts
	mkdir -p target/bench
	$(HOSTS) $(MEASURE) --hosts 3 --report target/bench/report.json overlap

# relupd beside Ansible, a script, etcd and serf; prints the tables of README.md. Needs root. Parts that are named
# go alone: make compare ONLY="hot commits".
compare: setup programs harness
	./deploy/setup.sh compare
	./target/release/chaos-compare --programs target/dist $(addprefix --only ,$(ONLY))

# A random walk over real systemd hosts: faults and orders drawn from a seed. SEED= walks the same way again.
MINUTES ?= 10
walk: setup hosts
	mkdir -p target/chaos
	$(HOSTS) $(MEASURE) --hosts 5 --report target/chaos/report.json walk --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

# A node broken at every point of every way from one version to another and back, with real VMs; power cuts take root.
# Three layouts of releases: whole, with the shared lib/ of 0.1.0, and from this to whole.
# Everything there is takes hours: make crash-matrix CELLS=
LAYOUTS ?= whole shared mixed
CELLS ?= 160
crash-matrix: setup debug
	ended=0; for layout in $(LAYOUTS); do \
		./target/debug/chaos-crash $(MEASURE) --layout $$layout --directory target/crash-matrix/$$layout \
			$(if $(CELLS),--cells $(CELLS),--hangs 100) || ended=1; \
	done; exit $$ended

# The Debian package, target/deb/relupd_VERSION_ARCH.deb; lintian looks at it where that is installed.
deb: programs
	package=$$(./deploy/debian/build.sh target/dist target/deb) && echo $$package && \
		if command -v lintian >/dev/null; then lintian --fail-on error $$package; \
		else echo 'SKIPPED: lintian is not installed (apt-get install lintian)'; fi

# The Erlang modules that the daemon carries with it, from their sources.
link: setup
	./node/otp/src/vm/build.sh
