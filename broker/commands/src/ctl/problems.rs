//! The `problems` command.

use rollcall_api::sessions::{ClientProblemList, ClientProblemView};

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::stats::missing_nodes_warning;
use crate::terminal::{TextTable, columns};

impl AdminClient<'_> {
    pub(super) fn list_client_problems(&self) -> Result<(), CtlError> {
        let json = self.get(&format!("client-problems?{}", query_suffix(&[("tenant", self.tenant)])))?;
        let list: ClientProblemList = self.parse(&json)?;
        let table = TextTable::from_items(&list.items, &columns!(ClientProblemView: clientid, problem, text));
        self.print_json_or(&json, || self.print_table_or_hint(&table, "no client has a problem with its messages"));
        missing_nodes_warning(&list.missing_nodes).inspect(|warning| eprintln!("{warning}"));
        Ok(())
    }
}
