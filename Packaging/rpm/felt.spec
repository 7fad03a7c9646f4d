# Packaging/scripts/rpm.sh fills the build root and the source folder from the Debian package.

# The files are packaged as they are.
%global __os_install_post %{nil}
%global _build_id_links none
%global debug_package %{nil}
# Machines in FIPS mode need SHA-256.
%global _binary_filedigest_algorithm 8
%global _binary_payload w9.xzdio

Name: felt
Version: %{felt_version}
Release: 1
Summary: Overlay network without a control plane
# Those of the linked code too: see the file `copyright`.
License: Apache-2.0 AND Apache-2.0 WITH Swift-exception AND BSD-3-Clause AND Brian-Gladman-3-Clause AND CC0-1.0 AND MIT AND blessing
# rpmbuild adds the libraries.
Requires: nftables
Requires(post): coreutils, shadow-utils
Requires(preun): coreutils
Recommends: dnsmasq >= 2.85, iproute

%description
%include %{_sourcedir}/description

%install
cp -a %{_sourcedir}/root/. %{buildroot}

# rpm passes the number of versions that stay installed. The scripts expect the arguments of dpkg.
%post
if [ "$1" -gt 1 ]; then set -- configure former; else set -- configure; fi
%include %{_sourcedir}/postinst

%preun
if [ "$1" -gt 0 ]; then set -- upgrade; else set -- remove; fi
%include %{_sourcedir}/prerm

%postun
if [ "$1" -gt 0 ]; then set -- upgrade; else set -- remove; fi
%include %{_sourcedir}/postrm

%files -f %{_sourcedir}/files
%defattr(-,root,root,-)
