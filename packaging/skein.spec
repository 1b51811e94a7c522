# Packages the tree that build.sh has filled. It defines the macros whose names start with skein_.
# The scriptlets correspond to those in debian/, and use no distribution's macros.

# The files are already stripped and compressed.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
# For reproducible builds.
%global _buildhost localhost
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: skein
Version: %{skein_version}
Release: 1
Summary: Container orchestrator that reads Compose files
License: MIT OR Apache-2.0
# Automatic dependencies would include the interpreters of the examples and the optional providers.
AutoReqProv: no
Requires: glibc >= %{skein_glibc}, libgcc_s.so.1()(64bit), nftables >= 0.9.8, systemd
Requires(post): systemd
Requires(preun): systemd, nftables
Recommends: ca-certificates, (docker-ce or moby-engine)

%description
Skein runs containers on a cluster of machines. It reads Compose files,
balances traffic, scales services with demand, and explains each of its
decisions.

This package contains the master, the agent and the CLI. A new installation
starts nothing: run "skein init" to create a cluster, or "skein join" to join
one. Only machines that run containers need Docker.

%install
cp -a "%{skein_tree}/." "%{buildroot}"

%files
%defattr(-,root,root,-)
%dir /etc/skein
%config(noreplace) /etc/skein/*.toml
/usr/bin/*
/usr/lib/systemd/system/*
/usr/lib/sysusers.d/*
/usr/share/bash-completion/completions/*
/usr/share/fish/vendor_completions.d/*
/usr/share/zsh/site-functions/*
/usr/share/skein
%doc /usr/share/doc/skein
%doc /usr/share/man/man1/*
%license /usr/share/licenses/skein

# In each scriptlet, $1 is the number of installed versions after this step.
%post
systemd-sysusers skein.conf
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    if [ "$1" -gt 1 ]; then
        # In this order, because masters support older agents. Containers keep running.
        for unit in skein-master skein-network skein-storage skein-agent; do systemctl try-restart "$unit.service" || true; done
    fi
fi
if [ "$1" = 1 ] && { [ -e /var/lib/skein/master/identity ] || [ -e /var/lib/skein/agent/identity ]; }; then
    echo "This machine belongs to a cluster, but its services are stopped. To resume, run as root:"
    for role in master agent; do
        [ -e "/var/lib/skein/$role/identity" ] || continue
        settings="/etc/skein/$role.toml"
        [ ! -e "$settings.rpmsave" ] || echo "  mv $settings.rpmsave $settings"
        echo "  systemctl enable --now skein-$role"
    done
elif [ "$1" = 1 ]; then
    echo "To create a cluster, run as root: skein init"
    echo "To join one, run the 'skein join' command that 'skein init' or 'skein cluster join-token' prints."
fi

%preun
[ "$1" = 0 ] || exit 0
systemctl --quiet disable skein-agent.service skein-master.service || true
if [ -d /run/systemd/system ]; then systemctl stop skein-agent.service skein-master.service || true; fi
# Docker needs the network driver for this.
if [ -d /var/lib/skein/agent ]; then skein-agent uninstall >/dev/null || true; fi
if [ -d /run/systemd/system ]; then systemctl stop skein-network.socket skein-network.service || true; fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
