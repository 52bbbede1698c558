//! Earlier names in `api`, for programs that embed a peer.

pub use super::{ApiSettings as Settings, ListenAddress as Listen};
use evenkeel_core::settings::Setting;

use super::{ApiSettings, BoundApi, InsecureSettingsError};

impl BoundApi {
    /// Earlier name of [`BoundApi::set_shown_settings`].
    #[doc(hidden)]
    pub fn tell(&self, settings: Vec<Setting>) {
        self.set_shown_settings(settings);
    }

    /// Earlier name of [`BoundApi::set_users_and_tls`].
    #[doc(hidden)]
    pub fn set(&self, settings: &ApiSettings) -> Result<ApiSettings, InsecureSettingsError> {
        self.set_users_and_tls(settings)
    }
}
