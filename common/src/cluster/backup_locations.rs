//! The locations that receive volume backups, and the former ones that still have some.
//!
//! Invariant: a change of the location hides no backup. Each location is described by settings that name only it.

use super::VolumeBackupConfig;

impl VolumeBackupConfig {
    /// The directory in the outside location that receives the cluster's state.
    pub const STATE_DIRECTORY: &str = "state";

    /// The bucket or the shared directory.
    #[must_use]
    pub fn outside(&self) -> Option<&str> {
        self.location.as_deref().filter(|_| !self.is_in_cluster())
    }

    /// Whether backups are saved in the cluster, and then copied to the outside location.
    #[must_use]
    pub fn uploads(&self) -> bool {
        self.keep_in_cluster == Some(true) && self.outside().is_some()
    }

    #[must_use]
    pub fn saves_in_cluster(&self) -> bool {
        self.is_in_cluster() || self.uploads()
    }

    /// The locations of new backups, in the order in which they are tried.
    #[must_use]
    pub fn current(&self) -> Vec<Self> {
        let own = self.location.is_some().then(|| self.clone());
        self.uploads().then(|| Self::at(Self::IN_CLUSTER)).into_iter().chain(own).collect()
    }

    /// The current locations, and then the former ones. `has_holders`: nodes still store the cluster's repository.
    #[must_use]
    pub fn readable(&self, has_holders: bool) -> Vec<Self> {
        let cluster = (has_holders && !self.saves_in_cluster()).then(|| Self::at(Self::IN_CLUSTER));
        let former = self.former_locations.iter().map(|entry| Self::from_entry(entry));
        self.current().into_iter().chain(cluster).chain(former).collect()
    }

    /// The settings to store in place of `old`. What a client omits is kept, because it may not know the field.
    #[must_use]
    pub fn replacing(mut self, old: &Self) -> Self {
        let given = if self.former_locations.is_empty() { old } else { &self };
        let left = old.outside().map(|_| old.entry());
        let mut seen = vec![(self.location.clone(), self.s3_endpoint.clone())];
        let mut former = Vec::new();
        for entry in left.iter().chain(&given.former_locations).filter(|entry| !entry.is_empty()) {
            let Self { location, s3_endpoint, .. } = Self::from_entry(entry);
            // The endpoint may be set after the location, and a directory has none.
            let has_server = s3_endpoint.is_some() && entry.starts_with("s3://");
            if !seen.iter().any(|one| one.0 == location && (one.1 == s3_endpoint || !has_server)) {
                seen.push((location, s3_endpoint));
                former.push(entry.clone());
            }
        }
        self.former_locations = former;
        self.keep_in_cluster = self.keep_in_cluster.or(old.keep_in_cluster);
        self
    }

    fn at(location: &str) -> Self {
        Self { location: Some(location.to_owned()), ..Self::default() }
    }

    /// `LOCATION?KEY=VALUE&…`, which `skein cluster config` can show and set.
    fn entry(&self) -> String {
        let settings = [
            ("password_secret", Some(self.password_secret())),
            ("s3_secret", self.s3_secret.as_deref()),
            ("s3_endpoint", self.s3_endpoint.as_deref()),
            ("s3_region", self.s3_region.as_deref()),
        ];
        let pairs = settings.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?)));
        format!("{}?{}", self.outside().unwrap_or_default(), Vec::from_iter(pairs).join("&"))
    }

    fn from_entry(entry: &str) -> Self {
        let (location, pairs) = entry.rsplit_once('?').unwrap_or((entry, ""));
        let value = |key: &str| {
            pairs.split('&').find_map(|pair| Some(pair.strip_prefix(key)?.strip_prefix('=')?.to_owned()))
        };
        Self {
            password_secret: value("password_secret"),
            s3_secret: value("s3_secret"),
            s3_endpoint: value("s3_endpoint"),
            s3_region: value("s3_region"),
            ..Self::at(location)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(config: &VolumeBackupConfig, has_holders: bool) -> Vec<String> {
        config.readable(has_holders).into_iter().filter_map(|one| one.location).collect()
    }

    #[test]
    fn every_earlier_location_stays_readable_with_its_own_settings() {
        let first = VolumeBackupConfig {
            s3_endpoint: Some("https://one.example".to_owned()),
            keep_in_cluster: Some(true),
            ..VolumeBackupConfig::at("s3://a")
        };
        let second = VolumeBackupConfig::at("/mnt/what?").replacing(&first);
        assert_eq!(names(&second, false), ["cluster", "/mnt/what?", "s3://a"]);
        assert_eq!(second.readable(false)[2].s3_endpoint, first.s3_endpoint);
        assert_eq!(VolumeBackupConfig::at("/mnt/what?").replacing(&second), second);

        let back = VolumeBackupConfig { keep_in_cluster: Some(false), ..first }.replacing(&second);
        assert_eq!(names(&back, true), ["s3://a", "cluster", "/mnt/what?"]);
        let cleared = VolumeBackupConfig { former_locations: vec![String::new()], ..back.clone() };
        assert_eq!(names(&cleared.replacing(&back), false), ["s3://a"]);
    }
}
