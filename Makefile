# Each target installs what it needs on Debian 12. The steps of the checks are in chaos-tests/xtask/src/table.rs.
CARGO ?= cargo
# Where deploy/setup.sh puts tools that it does not install.
export PATH := $(CURDIR)/target/tools/conda/nodejs/bin:$(PATH):$(CURDIR)/target/tools/usr/bin
# Incremental compilation slows down a first build. Once `make check` or cargo has used it, all targets share that build.
export CARGO_PROFILE_DEV_INCREMENTAL ?= $(if $(wildcard target/debug/incremental/*),true,false)

# All debug builds select the same packages and features, so that they reuse each other's libraries.
BUILD = $(CARGO) build --workspace --no-default-features

# Every check takes STEPS="NAME ...", which runs only those steps and their builds, and LIST=1, which lists its steps.
XTASK = ./deploy/setup.sh compiler >&2 && $(BUILD) --bin xtask && exec ./target/debug/xtask \
	$(if $(LIST),--list) $(if $(filter true,$(CI)),--no-skips) $(addprefix --seed=,$(SEED)) \
	$(addprefix --released=,$(RELEASED)) $(addprefix --test=,$(TESTS))

.PHONY: all demo clean-demo install deb dist check test release-check test-all upgrade bench

all:
	$(CARGO) build --release

# Packages are installed while it compiles. KEEP=1 leaves the cluster running.
demo:
	@./deploy/setup.sh compiler
	@echo "compiling relupd, relupctl and the demo: five to ten minutes the first time"
	@./deploy/setup.sh demo & \
		$(BUILD) --bin relupd --bin relupctl --bin demo; \
		built=$$?; wait $$! && exit $$built
	@./target/debug/demo $(if $(KEEP),--keep)

clean-demo:
	./target/debug/demo --stop

# Installs relupctl, and the package that `relupctl setup` puts on hosts. PACKAGE names one that was built elsewhere.
# BUILD_ON=root@HOST builds it on that Debian server.
PREFIX ?= $(HOME)/.local
install:
	./deploy/install/from-clone.sh "$(patsubst ~/%,$(HOME)/%,$(PREFIX))" "$(patsubst ~/%,$(HOME)/%,$(PACKAGE))" "$(BUILD_ON)"

# Builds target/deb/relupd_VERSION_ARCH.deb, and checks it with lintian if that is installed.
# A script does this offline. cargo-deb would have to be fetched and built, and debhelper expects to build the sources.
deb:
	$(CARGO) build --profile dist -p relupd -p relupctl
	package=$$(./deploy/debian/build.sh target/dist target/deb) && echo $$package && \
		if command -v lintian >/dev/null; then lintian --fail-on error $$package; \
		else echo 'SKIPPED: lintian is not installed (apt-get install lintian)'; fi

# Builds the files of a release in target/artifacts: the package, a tarball of relupctl, and checksums.
dist:
	$(CARGO) build --profile dist -p relupd -p relupctl
	package=$$(./deploy/debian/build.sh target/dist target/deb) && ./deploy/dist.sh $$package

# After an edit: the format, Clippy, and the quick tests of the changed crates. TESTS="NAME ..." runs those tests instead.
check: export CARGO_PROFILE_DEV_INCREMENTAL = true
check:
	@$(XTASK) check $(STEPS)

# Unit tests, recorded verdicts, and one journey with real VMs for each main promise. LEVEL=ci adds the lints and the
# integration tests.
LEVEL = test
test:
	@$(XTASK) $(LEVEL) $(STEPS)

# What a release must pass. Needs root, and resumes if it is interrupted. SEED repeats the samples of an earlier run.
release-check:
	@$(XTASK) release $(STEPS)

# The long suites, whole. Takes hours, and resumes. To select some: make test-all SUITES="sim zoo"
test-all:
	@$(XTASK) all $(SUITES) $(STEPS)

# Upgrades hosts from the last two releases to this one, and back to the previous one. Needs root. To select one: RELEASED=0.6.0
upgrade:
	@$(XTASK) all upgrade

# Runs each benchmark with this version and the previous release, or RELEASED, and fails on a clear regression.
bench:
	@$(XTASK) bench $(STEPS)
