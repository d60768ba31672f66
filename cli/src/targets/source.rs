//! The precedence among the ways to name a cluster: flags, the environment, a profile, the local cluster.
//!
//! A profile is used whole or not at all, so that its credentials go only to its own nodes.

use super::{
    ClusterFlags,
    addresses::{Addresses, Listener},
};

/// Where the addresses of a command come from.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Flags or variables give addresses.
    Named(Addresses),
    /// `--profile` or `RONDEL_PROFILE` names a profile.
    Profile(String),
    /// `--dir` names a local cluster.
    Local,
    /// The default profile, or else the local cluster, or else the default port on this machine.
    Default,
}

/// Chooses the source of the `wanted` listeners. `variable` reads the environment.
pub(super) fn select(
    wanted: Listener,
    mut flags: Addresses,
    cluster: &ClusterFlags,
    variable: impl Fn(&str) -> Option<String>,
) -> Source {
    let list = |name: &str| -> Vec<String> {
        let text = variable(name).unwrap_or_default();
        text.split(',').map(str::trim).filter(|address| !address.is_empty()).map(str::to_owned).collect()
    };
    let environment =
        Addresses { url: list("RONDEL_URL"), hosts: list("RONDEL_HOSTS"), admin: list("RONDEL_ADMIN") };

    // The --admin of `rondel lock` is an addition to its other addresses.
    let is_addition = wanted == Listener::Pb && flags.hosts.is_empty() && flags.url.is_empty();
    if !flags.is_empty() && !is_addition {
        return Source::Named(flags);
    }
    if cluster.dir.is_some() {
        return Source::Local;
    }
    if let Some(name) = &cluster.profile {
        return Source::Profile(name.clone());
    }
    if !flags.is_empty() {
        flags.hosts = environment.hosts;
        return Source::Named(flags);
    }

    if !environment.is_empty() {
        return Source::Named(environment);
    }
    variable(PROFILE_VARIABLE).filter(|name| !name.is_empty()).map_or(Source::Default, Source::Profile)
}

pub(super) const PROFILE_VARIABLE: &str = "RONDEL_PROFILE";

#[cfg(test)]
mod tests {
    use super::*;

    fn admin_source(flags: Addresses, cluster: &ClusterFlags, variables: &[(&str, &str)]) -> Source {
        let variable = |name: &str| Some(variables.iter().find(|pair| pair.0 == name)?.1.to_owned());
        select(Listener::Admin, flags, cluster, variable)
    }

    #[test]
    fn any_flag_goes_before_the_environment() {
        let variables = [("RONDEL_ADMIN", "b:2"), ("RONDEL_PROFILE", "other")];
        let url = Addresses { url: vec!["a:1".into()], ..Addresses::default() };
        let dir = ClusterFlags { dir: Some("dir".into()), ..ClusterFlags::default() };
        let profile = ClusterFlags { profile: Some("prod".into()), ..ClusterFlags::default() };

        assert_eq!(admin_source(url.clone(), &ClusterFlags::default(), &variables), Source::Named(url));
        assert_eq!(admin_source(Addresses::default(), &dir, &variables), Source::Local);
        assert_eq!(admin_source(Addresses::default(), &profile, &variables), Source::Profile("prod".into()));
    }

    #[test]
    fn an_address_of_another_kind_goes_before_profiles_and_the_local_cluster() {
        let source = |variables| admin_source(Addresses::default(), &ClusterFlags::default(), variables);
        let hosts = Addresses { hosts: vec!["b:2".into(), "c:3".into()], ..Addresses::default() };

        assert_eq!(source(&[("RONDEL_HOSTS", "b:2, c:3,"), ("RONDEL_PROFILE", "p")]), Source::Named(hosts));
        assert_eq!(source(&[("RONDEL_HOSTS", ""), ("RONDEL_PROFILE", "p")]), Source::Profile("p".into()));
        assert_eq!(source(&[("RONDEL_URL", ""), ("RONDEL_PROFILE", "")]), Source::Default);
    }

    #[test]
    fn the_admin_flag_of_lock_keeps_the_hosts_of_the_environment() {
        let flags = Addresses { admin: vec!["a:2".into()], ..Addresses::default() };
        let variable = |name: &str| (name == "RONDEL_HOSTS").then(|| "a:1".to_owned());
        let both = Addresses { hosts: vec!["a:1".into()], ..flags.clone() };
        assert_eq!(select(Listener::Pb, flags, &ClusterFlags::default(), variable), Source::Named(both));
    }
}
