//! The released names of renamed methods. Each forwards to the current name, which new code should use.

pub(crate) mod later_tables;

use super::Admin;
use crate::node::control::Control;
use crate::objects::listeners::ListenerObject;
use mast_base::model::problem::Problem;
use mast_config::limit_table::LimitId;
use mast_core::tenant::limits::Row;
use mast_net::listen::OpenListener;

impl Control {
    /// The released form of [`Control::check_limit_owner`].
    pub fn limit_owned_by_file(&self, tenant: &str, row: Row) -> Result<(), Problem> {
        self.check_limit_owner(tenant, LimitId::Row(row))
    }

    /// The released name of [`Control::reconfigure_shards`].
    pub fn tell_shards(&self) {
        self.reconfigure_shards();
    }
}

impl Admin {
    /// The released name of [`Admin::prepare_listener`].
    pub fn prepare_door(&self, listener: &ListenerObject) -> Result<OpenListener, Problem> {
        self.prepare_listener(listener)
    }

    /// The released name of [`Admin::open_listener`].
    pub fn open_door(&self, open: OpenListener) -> Result<(), Problem> {
        self.open_listener(open)
    }

    /// The released name of [`Admin::open_listeners`].
    pub fn open_doors(&self) {
        self.open_listeners();
    }
}
