# The packages, and their tests.

.PHONY: deb-deps rpm-deps release-deps check-libraries machine-deps deb test-deb test-debian-13 sbom rehearsal-deps \
    rehearse-release rehearse-install-line rehearse-arm64 image-deps image test-image test-kubernetes \
    systems-test licences-test test-rolling

DEB_OUTPUT = .build/deb

deb-deps: may-build
	@command -v dpkg-shlibdeps >/dev/null || $(call APT_INSTALL,dpkg-dev)

rpm-deps: may-build
	@command -v rpmbuild >/dev/null || $(call APT_INSTALL,rpm)

# In one call, so that a user without root gets one command.
release-deps: may-build
	@$(call APT_INSTALL,$(PACKAGES) dpkg-dev rpm)

# Published programs must start on the oldest supported system. A local build may need its own system's libraries.
check-libraries: programs ## the oldest glibc that the programs need
	Packaging/scripts/check-libraries.sh $(PROGRAMS)

# For Debian machines under systemd, and the package that they install.
machine-deps: deb-deps
	@$(call APT_INSTALL,debootstrap systemd-container procps)

deb: deb-deps programs ## only the Debian package
	Packaging/scripts/deb.sh $(RELEASE) $(DEB_OUTPUT)

# Installs, runs, upgrades, removes and purges the package in a separate Debian root, and sets up two machines with it.
# Then tests the units' sandbox, their order at boot, that they hold up no boot, and the rpm.
test-deb: is-root machine-deps rpm-deps programs ## the packages under systemd
	Packaging/scripts/test-deb.sh $(RELEASE)
	Packaging/scripts/deb.sh $(RELEASE) $(DEB_OUTPUT)
	for part in up changes service boot names wait many alert deps rpm; do \
	    Packaging/scripts/test-$$part.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb || exit; \
	done

systems-test: is-root debug-feltd debug-leasectl ## the build on stand-ins for other systems
	.ci/unpack-old-system .build/old-system
	Packaging/scripts/test-systems.sh .build/old-system

licences-test: is-root release-deps build ## the packages' licences
	Packaging/scripts/test-licences.sh $(RELEASE)

# Installs, joins, upgrades from the last release and reboots on Debian 13, with its Docker, nft and systemd. Then
# follows the README and the Compose recipe on machines like its cloud image, and the guide's Quadlet file. The README's
# encryption needs the test kernel, which would discard a Debian root that it makes, so that test comes last.
FORMER_DEB = .build/former/$(lastword $(FORMER)).deb
test-debian-13: deb machine-deps $(FORMER_DEB) ## the README and an upgrade on Debian 13
	FELT_SUITE=trixie Packaging/scripts/test-upgrade.sh \
	    $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb $(FORMER_DEB)
	Packaging/scripts/test-stock.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb
	FELT_SUITE=trixie Packaging/scripts/test-quadlet.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb
	Integration/with-wireguard Packaging/scripts/test-readme.sh \
	    $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb

# Upgrades five clusters from the last release under traffic. The parts on the test kernel come last, because it would
# discard a Debian root that it makes.
TEST_ROLLING = Packaging/scripts/test-rolling.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb $(FORMER_DEB)
test-rolling: deb machine-deps $(FORMER_DEB) ## rolling upgrades from the last release, under traffic
	for part in vxlan-private managed firewalld; do $(TEST_ROLLING) $$part || exit; done
	for part in vxlan-public auto-nat; do Integration/with-wireguard $(TEST_ROLLING) $$part || exit; done

.build/former/%.deb: .build/former/%/.build/release/feltd
	$(MAKE) --directory .build/former/$* deb
	cp .build/former/$*/.build/deb/felt_*.deb $@

image-deps: is-root
	@$(call APT_INSTALL,podman debootstrap)

# Remove .build/image-store to update the image's Debian packages.
image: image-deps deb ## the container image, compose.yaml and kube-felt.yaml, in .build/image
	Packaging/scripts/image.sh $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb .build/image

# Follows the guide's page for the image on Debian 13 machines with Docker. Encryption needs the test kernel's WireGuard.
TEST_IMAGE = env FELT_SUITE=trixie Packaging/scripts/test-image.sh \
    $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb .build/image .build/runtimes/bin/docker-compose
FORMER_IMAGE = .build/former/$(lastword $(FORMER))/.build/image
test-image: image machine-deps runtimes $(FORMER_DEB) ## the guide's page for the image
	for part in create join mistakes resolver host boot podman; do $(TEST_IMAGE) $$part || exit; done
	$(MAKE) --directory .build/former/$(lastword $(FORMER)) image
	for part in upgrade firewalld podman_upgrade; do FELT_FORMER_IMAGE=$(FORMER_IMAGE) $(TEST_IMAGE) $$part || exit; done
	Integration/Containers/unpack-oldest .build/oldest-docker docker
	Integration/Containers/unpack-debian $(DOCKER_SUITE) .build/new-docker docker
	for docker in oldest new; do FELT_DOCKER=.build/$$docker-docker $(TEST_IMAGE) boot || exit; done
	for part in default nat; do Integration/with-wireguard $(TEST_IMAGE) $$part || exit; done

# Follows the guide's page for Kubernetes on three nodes, beside a machine with the package.
test-kubernetes: image machine-deps application-deps $(FORMER_DEB) ## the guide's page for Kubernetes
	$(MAKE) --directory .build/former/$(lastword $(FORMER)) image
	for part in new boot flannel unanswered keys upgrade; do \
	    FELT_SUITE=trixie FELT_FORMER_IMAGE=$(FORMER_IMAGE) Packaging/scripts/test-kubernetes.sh \
	        $(DEB_OUTPUT)/felt_"$$($(RELEASE)/leasectl --version)"_*.deb .build/image .build/kubernetes/bin $$part || exit; \
	done

# Lists the components of Felt with versions and licences (CycloneDX). Fails if one is missing.
sbom: build ## the list of components
	swift package resolve
	Packaging/scripts/sbom.py "$$(Packaging/scripts/version.sh)" $(PROGRAMS) >.build/felt.cdx.json
	@echo .build/felt.cdx.json

rehearsal-deps: is-root
	@$(call APT_INSTALL,podman catatonit debootstrap python3-yaml)

# These build the last commit in a new Debian root. REHEARSAL=--warm keeps what the last one has compiled.
rehearse-release: rehearsal-deps ## runs the steps of the release workflow, and publishes nothing
	Packaging/rehearsal/rehearse.py workflow $(REHEARSAL)

rehearse-install-line: rehearsal-deps ## the guide's build command, on the last commit in a new root
	Packaging/rehearsal/rehearse.py install-line $(REHEARSAL)

# Cross-builds the package, and lets an emulated arm64 machine with it join an amd64 machine.
rehearse-arm64: programs machine-deps ## the arm64 package, in emulation
	Integration/arm64/run unpack release-build package install
