//! The flags of `mast tenant set` and `mast plan set` that turn switches on and off.

use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use mast_base::model::switches::Switch;
use std::sync::LazyLock;

/// clap takes only static names.
static VALUE_NAMES: LazyLock<Vec<String>> =
    LazyLock::new(|| Switch::ALL.iter().map(|switch| switch.name().to_uppercase()).collect());

pub type TenantSwitches = SwitchFlags<false>;
pub type PlanSwitches = SwitchFlags<true>;

/// The switches that were given, each with `on` or `off`. The flags belong to the command's group `change`.
#[derive(Debug)]
pub struct SwitchFlags<const OF_PLAN: bool>(pub Vec<(Switch, String)>);

impl<const OF_PLAN: bool> SwitchFlags<OF_PLAN> {
    /// `None` if the command has no flag for the switch.
    fn help(switch: Switch) -> Option<&'static str> {
        if OF_PLAN { switch.plan_help() } else { Some(switch.help()) }
    }
}

impl<const OF_PLAN: bool> Args for SwitchFlags<OF_PLAN> {
    fn augment_args(mut command: Command) -> Command {
        for (switch, value_name) in Switch::ALL.into_iter().zip(VALUE_NAMES.iter()) {
            let Some(help) = Self::help(switch) else { continue };
            let flag = Arg::new(switch.name()).long(switch.name()).value_name(value_name.as_str());
            command = command.arg(flag.group("change").value_parser(["on", "off"]).help(help));
        }
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<const OF_PLAN: bool> FromArgMatches for SwitchFlags<OF_PLAN> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let offered = Switch::ALL.into_iter().filter(|switch| Self::help(*switch).is_some());
        let given =
            offered.filter_map(|switch| Some((switch, matches.get_one::<String>(switch.name())?.clone())));
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
