//! Logins, roles and the API behind the console. The browser tests are in `shell/console/tests`.

mod access;
mod roles;
mod single_sign_on;
mod views;
