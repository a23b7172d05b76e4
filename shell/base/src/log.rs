//! The log macros of the shell's crates. They take the arguments of their namesakes in `tracing`.
//!
//! An event's target is the path of its module under `mast`, such as `mast::store::journal`, whichever crate holds the
//! module. Operators and embedding programs filter on these targets.

pub use tracing;

const MAX_TARGET_BYTES: usize = 64;

/// The first matching prefix of a module path is replaced. Folders that only group modules into layers are left out.
const PREFIXES: &[(&str, &str)] = &[
    ("mast_admin::access::", "mast::admin::"),
    ("mast_admin::changes::", "mast::admin::"),
    ("mast_admin::jobs::", "mast::admin::"),
    ("mast_admin::node::", "mast::admin::"),
    ("mast_admin::objects::", "mast::admin::"),
    ("mast_admin::resources::", "mast::admin::"),
    ("mast_admin::statistics::", "mast::admin::"),
    ("mast_nats::log::format::", "mast::nats::log::"),
    ("mast_nats::log::read::", "mast::nats::log::"),
    ("mast_nats::log::retained::", "mast::nats::log::"),
    ("mast_nats::log::streams::", "mast::nats::log::"),
    ("mast_nats::log::trim::", "mast::nats::log::"),
    ("mast_nats::log::upkeep::", "mast::nats::log::"),
    ("mast_nats::log::write::", "mast::nats::log::"),
    ("mast_api", "mast::admin::api"),
    ("mast_app", "mast"),
    ("mast_base", "mast"),
    ("mast_net", "mast"),
    ("mast_runtime", "mast"),
    ("mast_tools", "mast"),
    ("mast_", "mast::"),
];

/// The log target of a module. It is computed at compile time, where a path that is too long fails the build.
pub struct Target {
    bytes: [u8; MAX_TARGET_BYTES],
    len: usize,
}

impl Target {
    pub const fn of(module_path: &str) -> Target {
        let empty = Target { bytes: [0; MAX_TARGET_BYTES], len: 0 };
        let mut index = 0;
        while index < PREFIXES.len() {
            let (prefix, replacement) = PREFIXES[index];
            if let Some((start, rest)) = module_path.split_at_checked(prefix.len())
                && start.eq_ignore_ascii_case(prefix)
            {
                return empty.append(replacement).append(rest);
            }
            index += 1;
        }
        empty.append(module_path)
    }

    const fn append(mut self, text: &str) -> Target {
        let (_, free) = self.bytes.split_at_mut(self.len);
        let (destination, _) = free.split_at_mut(text.len());
        destination.copy_from_slice(text.as_bytes());
        self.len += text.len();
        self
    }

    pub const fn as_str(&self) -> &str {
        let (used, _) = self.bytes.split_at(self.len);
        match str::from_utf8(used) {
            Ok(text) => text,
            Err(_) => panic!("only whole strings are appended"),
        }
    }
}

#[doc(hidden)]
#[macro_export]
macro_rules! event {
    ($level:ident, $($argument:tt)+) => {{
        const LOG_TARGET: &str = $crate::log::Target::of(module_path!()).as_str();
        $crate::log::tracing::event!(target: LOG_TARGET, $crate::log::tracing::Level::$level, { $($argument)+ })
    }};
}

#[macro_export]
macro_rules! error {
    ($($argument:tt)+) => { $crate::event!(ERROR, $($argument)+) };
}

#[macro_export]
macro_rules! warn {
    ($($argument:tt)+) => { $crate::event!(WARN, $($argument)+) };
}

#[macro_export]
macro_rules! info {
    ($($argument:tt)+) => { $crate::event!(INFO, $($argument)+) };
}

#[macro_export]
macro_rules! debug {
    ($($argument:tt)+) => { $crate::event!(DEBUG, $($argument)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_the_path_of_its_module_under_mast() {
        for (module, target) in [
            ("mast_store", "mast::store"),
            ("mast_nats::log::trim::janitor", "mast::nats::log::janitor"),
            ("mast_admin::resources::bans", "mast::admin::bans"),
            ("mast_net::auth::chain", "mast::auth::chain"),
            ("mast_api::users", "mast::admin::api::users"),
            ("mast_app::serve", "mast::serve"),
        ] {
            assert_eq!(Target::of(module).as_str(), target);
        }
    }
}
