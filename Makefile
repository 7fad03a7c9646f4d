# Needs the Swift toolchain, and root for deps, test and demo.
$(if $(word 2,$(CURDIR)),$(error The path "$(CURDIR)" contains a space; move the clone to a folder without one))

.PHONY: build programs test demo release install clean

# Nothing links against the programs. Without exported symbols they are 1.6 MB smaller, and the linker removes another
# 1.4 MB of functions that nothing calls or that equal others.
SWIFT_OPTIMISED = PKG_CONFIG_PATH=$(STATIC) swift build -c release --static-swift-stdlib -debug-info-format $(DEBUG_INFO) \
    -Xswiftc -Xfrontend -Xswiftc -function-sections -Xcc -ffunction-sections -Xcc -fdata-sections \
    -Xlinker --no-export-dynamic -Xlinker --icf=safe
SWIFT_RELEASE = $(SWIFT_OPTIMISED) -Xlinker "$$(Packaging/scripts/generate-release.sh)"
# Installed programs are stripped anyway. DEBUG_INFO=dwarf gives line numbers to a debugger or a profiler.
DEBUG_INFO = none
# The linker looks here first, finds SQLite's archive and no shared library, and links SQLite statically. `deps` fills
# the folder if the archive is installed, as on Debian and Ubuntu.
STATIC = $(CURDIR)/.build/static
RELEASE = .build/release
PROGRAMS = $(addprefix $(RELEASE)/,feltd leasectl felt-web)

include $(addprefix Make/,dependencies.mk tests.mk proofs.mk checks.mk benchmarks.mk packages.mk)

build: deps
	$(SWIFT_RELEASE)
	@touch $(PROGRAMS)

# Only what is installed: no simulator, and no support for tests.
programs: deps
	for program in $(notdir $(PROGRAMS)); do $(SWIFT_RELEASE) --product $$program || exit; done
	@touch $(PROGRAMS)

test: test-deps build build-tests
	$(call TESTS,)

# Builds only what it shows, without optimising it and without what debuggers and editors need. Most of the time goes into
# 330 C++ files of swift-crypto, which include the same headers. Compiling those once halves the time.
DEMO = $(CURDIR)/.build/demo
HEADERS = algorithm array functional memory string string_view type_traits utility vector
demo: deps
	@echo "Building feltd and leasectl. On two cores this takes about two minutes."
	@mkdir -p $(DEMO) && printf '#include <%s>\n' $(HEADERS) >$(DEMO)/headers.h
	@$(dir $(realpath $(shell command -v swift)))clang -x c++-header -std=c++17 -O0 -fPIC -fblocks -DSWIFT_PACKAGE=1 -DDEBUG=1 \
	    $(DEMO)/headers.h -o $(DEMO)/headers.pch
	@FELT_DEMO=1 swift build --scratch-path $(DEMO) --disable-index-store -debug-info-format none \
	    -Xcxx -include-pch -Xcxx $(DEMO)/headers.pch
	Integration/demo.py $(DEMO)/debug

# Leaves a Debian package, an rpm, an archive for other distributions and their checksums in .build/files.
release: programs deb-deps rpm-deps
	Packaging/scripts/check-libraries.sh $(PROGRAMS)
	Packaging/scripts/release.sh $(RELEASE) .build/files

DESTDIR =
install: programs
	Packaging/scripts/install.sh $(RELEASE) "$(DESTDIR)"

clean:
	rm -rf .build
