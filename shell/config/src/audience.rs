//! Requires a token issuer to name its audiences. Otherwise the tokens that it issues for any other service would log in.

use crate::given::{self, Settings};
use crate::identity::Jwt;
use crate::layers::Layers;
use crate::tenant_identity::InvalidSetting;
use mast_base::model::problem::Problem;

/// In `audience`, it accepts every token.
pub const ANY: &str = "*";

const REQUIRED: &str = "name the audience of the tokens for mast, or \"*\" to accept tokens for any service";

/// Checks the `[jwt]` section of the configuration file.
pub(super) fn check(layers: &mut Layers, jwt: &Jwt) {
    if jwt.is_configured() && jwt.audience.is_empty() {
        crate::invalid(layers, &["jwt", "audience"], REQUIRED.into());
    }
}

fn is_missing(settings: &Settings) -> bool {
    let mut audience = settings.clone();
    audience.retain(|key, _| key == "audience");
    let layers = given::layers("jwt", &audience);
    let jwt = Jwt::build(&layers.section(&["jwt"], Jwt::KEYS));
    !settings.is_empty() && jwt.is_ok_and(|jwt| jwt.audience.is_empty())
}

/// Refuses an issuer without an audience, unless the `former` settings had the same issuer without one. Earlier releases stored such issuers.
pub fn check_change(settings: &Settings, former: &Settings) -> Result<(), Problem> {
    let is_inherited = is_missing(former) && former.get("issuer") == settings.get("issuer");
    if is_missing(settings) && !is_inherited {
        return Err(InvalidSetting::new("audience", REQUIRED).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stored_issuer_may_lack_an_audience() {
        let of = |issuer: &str| Settings::from([("issuer".to_owned(), issuer.into())]);
        assert!(check_change(&of("stored"), &of("stored")).is_ok());
        assert!(check_change(&of("another"), &of("stored")).is_err());
    }
}
