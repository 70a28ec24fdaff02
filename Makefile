# Entry points for users. Each target does its own setup.
CARGO ?= cargo
export CARGO_TERM_COLOR ?= auto
# Incremental compilation adds 50% to a first build. Set it to true if you run `make test` after each edit.
export CARGO_PROFILE_DEV_INCREMENTAL ?= false
# Where deploy/setup.sh puts tools that it does not install.
export PATH := $(PATH):$(CURDIR)/target/tools/usr/bin

.PHONY: all install first-site setup demo clean-demo test test-integration test-slow release-check test-all lint debug harness bench simulator \
	sim sim-bugs hosts programs chaos idle upgrade rehearsals zoo changes distribution overlap https compare walk \
	failover kernel crash-matrix fuzz deb dist arm64 link

# A suite fails if it misses any bound. On a busy machine, pass MEASURE= to judge only counts.
MEASURE ?= --measure

# The binaries to install.
all:
	$(CARGO) build --release

# Installs relupctl, and the package that `relupctl setup` puts on hosts. PACKAGE names one that was built elsewhere.
PREFIX ?= $(HOME)/.local
install:
	./deploy/install/from-clone.sh "$(patsubst ~/%,$(HOME)/%,$(PREFIX))" "$(patsubst ~/%,$(HOME)/%,$(PACKAGE))"

# Installs missing Debian packages. As root, it also adds the user that sshd needs.
setup:
	./deploy/setup.sh integration

# Builds with the same settings as the tests, so that they reuse it. Packages are installed meanwhile.
demo:
	@./deploy/setup.sh compiler
	@echo "compiling relupd, relupctl and the demo: five to twelve minutes the first time"
	@./deploy/setup.sh demo & \
		$(CARGO) build --workspace --no-default-features --bin relupd --bin relupctl --bin demo; \
		built=$$?; wait $$! && exit $$built
	@./target/debug/demo --directory target/demo $(if $(KEEP),--keep)

# Stops the cluster that `make demo KEEP=1` left running.
clean-demo:
	./target/debug/demo --directory target/demo --stop

# Unit tests, recorded verdicts, and one journey with real VMs for each main promise.
test:
	./deploy/setup.sh test
	./deploy/test.sh quick

# The other tests that every change must pass: clusters, a browser, and as root, systemd hosts and failing disks.
test-integration: setup
	./deploy/test.sh integration

# The tests that are marked as slow.
test-slow: setup
	./deploy/test.sh slow

# What a release must pass. Needs root and an idle machine, and resumes if interrupted. To select steps, and to repeat
# the samples of an earlier run: make release-check STEPS="sim zoo" SEED=7
release-check:
	./deploy/setup.sh test-all
	./deploy/release-check.sh $(STEPS)

# The exhaustive suites. Takes hours, and resumes if interrupted. To select suites: make test-all SUITES="sim zoo"
test-all:
	./deploy/setup.sh test-all
	./deploy/test-all.sh $(SUITES)

# To select lints: make lint LINTS="format shell"
lint:
	./deploy/setup.sh lint
	./deploy/lint.sh $(LINTS)

debug:
	$(CARGO) build --workspace --all-features

# An optimized `chaos`, for the suites that time its own code or need a fast client, and a daemon with the fake driver.
harness:
	$(CARGO) build --release -p relupd -p relupctl -p chaos-tests --features relupd/testing

bench: setup programs harness
	./target/release/chaos bench --programs target/dist $(MEASURE) --directory target/bench

simulator:
	./deploy/setup.sh sim-bugs
	./node/sim/bugs/build.sh

# Runs the daemon's code in the seeded simulator, and writes target/sim/report.json. Freed memory is not returned to
# the OS, because a thousand nodes keep reusing the same pages.
SEEDS ?= 10000
FIRST_SEED ?= 1
NODES ?= 1000
sim: simulator
	./node/sim/released/run.sh target/dist/relupd-sim 250 $(FIRST_SEED)
	MIMALLOC_PURGE_DELAY=-1 ./target/dist/relupd-sim --from $(FIRST_SEED) --seeds $(SEEDS) --nodes $(NODES) \
		--report target/sim/report.json

# Each deliberate bug in node/sim/bugs must break a promise.
sim-bugs:
	./deploy/setup.sh sim-bugs
	./node/sim/bugs/run.sh $(BUGS)

# The packaged programs and the test harness.
HOSTS = ./target/debug/chaos hosts --programs target/dist
hosts: programs debug

# The binaries in the package.
programs:
	$(CARGO) build --profile dist -p relupd -p relupctl

# Injects faults into real systemd hosts. Needs root. FULL=1 runs everything; add GO_ON=1 to resume an interrupted run.
# To select steps: make chaos ONLY="moves audit"
chaos: setup hosts
	./deploy/chaos.sh $(HOSTS) $(MEASURE)

# Measures idle daemons on real systemd hosts, with one app behind the proxy. Needs root.
idle: setup hosts
	$(HOSTS) $(MEASURE) --hosts 3 --report target/chaos/report.json idle

# Fails instances, hosts and the database under load, on real systemd hosts. Needs root.
failover: setup hosts
	mkdir -p target/chaos
	$(HOSTS) $(MEASURE) --hosts 3 --report target/chaos/report.json failover

# Takes a laptop from the installer to HTTPS on a new server with ufw, over a home uplink, and then to three. Needs root.
DEBIAN ?= 12 13
first-site: setup hosts
	mkdir -p target/chaos
	for debian in $(DEBIAN); do \
		$(HOSTS) $(MEASURE) --hosts 4 --debian $$debian --round-trip-ms 80 --uplink-kbit 1000 \
			--report target/chaos/report.json first-site || exit 1; \
	done

# Checks memory limits and a reboot on Debian's own kernel, under qemu. Needs root.
kernel: setup programs
	./deploy/setup.sh kernel
	./chaos-tests/kernel/run.sh target/dist

# Gets certificates from pebble on real systemd hosts, through faults, and renews them under load. Needs root.
https: setup hosts
	mkdir -p target/chaos
	$(HOSTS) $(MEASURE) --hosts 3 --report target/chaos/report.json https --full

# Upgrades relupd itself on real systemd hosts that serve an app: from each released version to this one and back, to
# a version that fails to start, and through a power cut. Needs root.
upgrade: setup hosts
	mkdir -p target/chaos
	for version in $(or $(RELEASED),$$(./deploy/released.sh)); do \
		released=$$(./deploy/released.sh $$version programs) && ./target/debug/chaos hosts $(MEASURE) --programs $$released \
			--hosts 4 --report target/chaos/upgrade-$$version.json upgrade --to target/dist || exit 1; \
	done

# Tests the manual's procedures: a lost quorum, a lost cluster, the Ansible role. Needs root.
rehearsals: hosts
	./deploy/setup.sh test-all
	$(HOSTS) --hosts 3 recovery
	$(HOSTS) --hosts 2 recovery
	$(HOSTS) --hosts 3 ansible

# Runs ordinary releases through every kind of rollout on a real systemd host, under load. Needs root. OTP=27 or OTP=29
# builds and runs them on the Debian release with that OTP. To select releases: make zoo RELEASES="mnesia umlauts"
zoo: setup hosts
	./target/debug/chaos zoo --programs target/dist --report target/zoo/report.json $(if $(OTP),--otp $(OTP)) $(RELEASES)

# Deploys ordinary changes with derived relups and compares each result with a fresh boot, on this machine's OTP and
# on the newest one. To select changes: make changes CHANGES="tax-rate struct-field"
NEWEST_OTP = target/tools/conda/elixir
DIFFERENTIAL = ./target/$(if $(CHANGES),debug,release)/chaos changes --programs target/dist $(MEASURE)
changes: setup programs $(if $(CHANGES),debug,harness)
	./deploy/setup.sh newest-otp
	$(DIFFERENTIAL) $(CHANGES)
	if [ -x $(NEWEST_OTP)/bin/mix ]; then $(DIFFERENTIAL) --toolchain $(NEWEST_OTP) $(CHANGES); \
	else echo 'SKIPPED: the newest OTP needs micromamba, which installs it from conda-forge'; fi

# Tests two apps' Erlang clusters on real systemd hosts: switching to TLS, faults, unauthorized peers. Needs root.
# OTP=27 or OTP=29 as for the zoo; IPV6=1 uses IPv6 for the cluster.
distribution: setup hosts
	mkdir -p target/bench
	$(HOSTS) $(MEASURE) --hosts 3 --report target/bench/report.json distribution $(if $(OTP),--otp $(OTP)) $(if $(IPV6),--ipv6)

# Tests restarts on real systemd hosts under load: with a passed socket and a redirect, then behind the proxy. Needs root.
# To select one: make overlap SCENES=proxy
SCENES ?= overlap proxy
overlap: setup hosts
	mkdir -p target/bench
	ended=0; for scene in $(SCENES); do \
		$(HOSTS) $(MEASURE) --hosts 3 --report target/bench/report.json $$scene || ended=1; \
	done; exit $$ended

# Compares relupd with Ansible, a script, etcd and serf, and prints tables. Needs root.
# To select parts: make compare ONLY="hot commits"
compare: setup programs harness
	./deploy/setup.sh compare
	./target/release/chaos compare $(MEASURE) --programs target/dist $(addprefix --only ,$(ONLY))

# Runs random faults and commands, drawn from a seed, on real systemd hosts. Set SEED to repeat a walk.
MINUTES ?= 10
walk: setup hosts
	mkdir -p target/chaos
	$(HOSTS) $(MEASURE) --hosts 5 --report target/chaos/report.json walk --minutes $(MINUTES) $(if $(SEED),--seed $(SEED))

# Injects a fault at every point of every upgrade and rollback on one node, with real VMs. Power cuts need root.
# Release layouts: whole (a directory each), shared (one lib/, as in 0.1.0), and mixed (from shared to whole).
# SEED picks the cells.
# Running every cell takes hours: make crash-matrix CELLS=
LAYOUTS ?= whole shared mixed
CELLS ?= 160
crash-matrix: setup debug
	ended=0; for layout in $(LAYOUTS); do \
		./target/debug/chaos crash $(MEASURE) $(if $(SEED),--seed $(SEED)) --layout $$layout --directory target/crash-matrix/$$layout \
			$(if $(CELLS),--cells $(CELLS),--hangs 100) || ended=1; \
	done; exit $$ended

# Fuzzes the parsers that read input from outside, one after the other. To select: make fuzz TARGETS="beam env" MINUTES=1
fuzz:
	./deploy/setup.sh fuzz
	./chaos-tests/fuzz/run.sh $$(($(MINUTES) * 60)) $(TARGETS)

# Builds target/deb/relupd_VERSION_ARCH.deb, and checks it with lintian if that is installed.
# A script does this offline. cargo-deb would have to be fetched and built, and debhelper expects to build the sources.
deb: programs
	package=$$(./deploy/debian/build.sh target/dist target/deb) && echo $$package && \
		if command -v lintian >/dev/null; then lintian --fail-on error $$package; \
		else echo 'SKIPPED: lintian is not installed (apt-get install lintian)'; fi

# Builds the files of a release in target/artifacts: the package, a tarball of relupctl, and checksums.
dist: programs
	package=$$(./deploy/debian/build.sh target/dist target/deb) && ./deploy/dist.sh $$package

# Cross-builds for arm64, and deploys and hot-upgrades an arm64 release under emulation. Needs root and Linux 6.7.
arm64:
	./deploy/setup.sh arm64
	./deploy/arm64.sh

# Compiles the Erlang modules that are embedded in the daemon.
link: setup
	./node/otp/src/vm/build.sh
