//! Translates a data export of EMQX 5 into an import plan.
//!
//! Each submodule removes the settings and tables that it understands. `settings` then translates or reports all
//! remaining settings, by the tables in `decisions`.

mod authentication;
mod authorization;
mod bridges;
mod convert;
mod database;
mod decision;
mod decisions;
mod defaults;
mod export;
mod hocon;
mod http;
mod identity;
mod includes;
mod listeners;
mod rule;
mod section;
mod session_limits;
mod settings;
mod skip;
mod tables;
mod term;
mod units;
mod wildcards;

use std::path::{Path, PathBuf};

use super::error::ImportError;
use super::plan::ImportPlan;
use super::report::ImportOutcome::{MorePermissive, Skipped};
use super::source::PathResolver;
use export::EmqxExport;
use section::HoconSection;

/// Reads the export in `file` and the configuration files of `--with`, and adds their translation to `plan`.
pub fn read(
    file: &Path,
    extra_files: &[PathBuf],
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<(), ImportError> {
    let mut export = EmqxExport::read(file)?;
    let mut settings =
        hocon::parse(defaults::IMPORTED_DEFAULTS).map_err(|error| ImportError::input("the defaults", error))?;
    hocon::merge(&mut settings, export.settings.take());
    for file in includes::read_config_files(extra_files, root, plan)? {
        hocon::merge(&mut settings, file);
    }
    if extra_files.is_empty() {
        plan.note(
            MorePermissive,
            "emqx.conf, base.hocon",
            "their settings are not in an export: if you have any, add --with FILE",
        );
    }
    let mut config = HoconSection::new(settings);
    bridges::translate(&mut config, plan);
    let listeners = listeners::translate(config.take_object("listeners"), root, plan)?;
    identity::translate(&mut config, &listeners, plan);
    plan.set_unreported("system_topics.mosquitto", false);
    authentication::translate(&mut config, &mut export, root, plan)?;
    authorization::translate(config.take_section("authorization"), &mut export, root, plan)?;
    tables::translate(export, plan)?;
    defaults::report(&config, &listeners, plan);
    let queue_capacity = session_limits::translate(&mut config, &listeners, plan);
    settings::translate(config, &listeners, plan);
    queue_capacity.set_byte_limit(plan);
    plan.note(Skipped, "sessions", "they are not in an export: clients subscribe again");
    plan.note(Skipped, "delayed messages", "those that wait in EMQX are not carried over: let EMQX publish them first");
    Ok(())
}
