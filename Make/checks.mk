# Checks of the sources and of the programs' size.

.PHONY: lint-deps lint lint-swift lint-scripts lint-warnings size

SOURCES = Sources Tests Integration Benchmarks Fuzz Package.swift

LINTERS = ruff==0.17.8 mypy==2.5.0
lint-deps: has-apt
	@$(call APT_INSTALL,shellcheck python3-venv)
	@[ -x .build/linters/bin/pip ] || python3 -m venv .build/linters
	@.build/linters/bin/pip install --quiet --disable-pip-version-check $(LINTERS)

lint: lint-swift lint-scripts lint-warnings ## the next three

# In its own folder, because other flags would make the next `make test` compile everything again.
lint-warnings: SCRATCH = .build/lint
lint-warnings: deps ## fails on a compiler's warning
	FELT_WARNINGS_ARE_ERRORS=1 $(SWIFT_DEBUG) --build-tests --scratch-path $(SCRATCH)

lint-swift: has-swift ## the formatting
	swift format lint --strict --recursive $(SOURCES)
	.ci/lint-assignments $(SOURCES)

lint-scripts: lint-deps ## shellcheck, ruff and mypy
	.ci/lint-scripts

# The full Foundation would add 44 MB of ICU to small machines. felt-web is larger because of its HTTP server.
# Releases are built on Debian 12, so there a symbol that would stop the release workflow fails now.
size: build ## the programs' sizes
	! grep -qsx VERSION_CODENAME=bookworm /etc/os-release || Packaging/scripts/check-libraries.sh $(PROGRAMS)
	@for limit in feltd:31000000 leasectl:28000000 felt-web:34000000; do \
	    program=$${limit%:*}; limit=$${limit#*:}; \
	    strip -o $(RELEASE)/$$program.stripped $(RELEASE)/$$program; \
	    bytes=$$(stat -c %s $(RELEASE)/$$program.stripped); \
	    echo "$$program: $$bytes bytes stripped"; \
	    [ $$bytes -le $$limit ] || { echo "$$program is larger than $$limit bytes" >&2; exit 1; }; \
	    if grep -qa icudt $(RELEASE)/$$program.stripped; then echo "$$program has ICU linked in" >&2; exit 1; fi; \
	done
