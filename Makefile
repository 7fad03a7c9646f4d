# `make help` lists the targets. They need the Swift toolchain, and root to install packages and to make namespaces.
$(if $(word 2,$(CURDIR)),$(error The path "$(CURDIR)" contains a space; move the clone to a folder without one))

.DEFAULT_GOAL = help
.PHONY: help build programs test test-all demo release install clean

# Since Swift 6.4, the default build system writes neither the lists of objects nor the test program that make uses.
SWIFT_BUILD = swift build --build-system native
# Nothing links against the programs. Without exported symbols they are 1.6 MB smaller, and the linker removes another
# 1.4 MB of functions that nothing calls or that equal others.
RELEASE_FLAGS = -c release --static-swift-stdlib -debug-info-format $(DEBUG_INFO) \
    -Xswiftc -Xfrontend -Xswiftc -function-sections -Xcc -ffunction-sections -Xcc -fdata-sections \
    -Xlinker --no-export-dynamic -Xlinker --icf=safe
SWIFT_OPTIMISED = PKG_CONFIG_PATH=$(STATIC) $(SWIFT_BUILD) $(RELEASE_FLAGS) $(call PRECOMPILED,release)
SWIFT_RELEASE = $(SWIFT_OPTIMISED) -Xlinker "$$(Packaging/scripts/generate-release.sh)"
SWIFT_DEBUG = FELT_TEST_INDEX=$(TEST_INDEX) $(SWIFT_BUILD) --disable-index-store -debug-info-format $(DEBUG_INFO) \
    $(call PRECOMPILED,debug) $(DEBUG_FLAGS)
# SwiftPM looks for tests in this index. No other module needs one.
TEST_INDEX = $(CURDIR)/$(SCRATCH)/$(shell uname -m)-unknown-linux-gnu/debug/index/store
SCRATCH = .build
# Halves the time for swift-crypto's C++ files.
PRECOMPILED = -Xcxx -include-pch -Xcxx "$$($(CURDIR)/Packaging/scripts/precompile-headers.sh $(1) $(CURDIR)/.build/headers)"
# It takes time, and installed programs are stripped anyway. DEBUG_INFO=dwarf gives line numbers to a debugger or a profiler.
DEBUG_INFO = none
# The linker looks here first, finds SQLite's archive and no shared library, and links SQLite statically. `deps` fills
# the folder if the archive is installed, as on Debian and Ubuntu.
STATIC = $(CURDIR)/.build/static
RELEASE = .build/release
PROGRAMS = $(addprefix $(RELEASE)/,feltd leasectl felt-web)

include $(addprefix Make/,system.mk dependencies.mk tests.mk proofs.mk checks.mk benchmarks.mk packages.mk)

help: ## this list
	@awk -F ':.* ## ' 'FNR == 1 && NR > 1 { title = "\n" substr($$0, 3) "\n" } \
	    /^[a-z][a-z0-9 -]*:.* ## / { printf "%s  %-30s %s\n", title, $$1, $$2; title = "" }' $(MAKEFILE_LIST)

build: deps ## the release programs, in .build/release; DEBUG_INFO=dwarf keeps debug information
	$(SWIFT_RELEASE)

# Only what is installed: no simulator, and no support for tests.
programs: deps ## only the three programs that are installed
	FELT_BUILD=programs $(SWIFT_RELEASE)

test: may-create-namespaces unit-test ## unit tests, simulations, and the demo as a test of real daemons
	Integration/demo.py .build/debug
	@echo
	@echo "The unit tests, the simulations' tests and the demo have passed."
	@echo "Left to \`make test-all\`: the suites of real daemons, felt-web's server, container runtimes, firewalls,"
	@echo "and leasectl's usage errors. It takes several times as long, and installs runtimes, firewalls and a browser."

test-all: may-create-namespaces test-deps build build-tests ## the unit and integration tests; installs runtimes, firewalls and a browser
	$(call TESTS,unit-test integration-test $(REST))

# Builds only what it shows. `make test` reuses most of it.
demo: may-create-namespaces deps ## three machines in network namespaces
	@echo "Building feltd and leasectl. This takes some minutes."
	@FELT_BUILD=demo $(SWIFT_DEBUG)
	Integration/demo.py .build/debug

release: release-deps programs ## a Debian package, an rpm, an archive and their checksums, in .build/files
	Packaging/scripts/release.sh $(RELEASE) .build/files

DESTDIR =
install: $(if $(DESTDIR),,is-root) programs ## installs the programs, units and manual pages below DESTDIR
	Packaging/scripts/install.sh $(RELEASE) "$(DESTDIR)"

clean: ## removes .build
	rm -rf .build
