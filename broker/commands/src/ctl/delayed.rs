//! The commands that list and cancel delayed messages.

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use rollcall_api::delayed::{CancelDelayedResponse, DelayedMessageView, DelayedSchedule, DelayedTotals};
use rollcall_api::paging::List;
use rollcall_util::percent;
use serde_json::{Value, json};

use super::client::{AdminClient, PAGE_SIZE, query_suffix};
use super::error::CtlError;
use super::retained::payload_preview;
use crate::terminal::{TextTable, columns, format_bytes, format_count, format_count_were};

#[derive(Debug, Args)]
pub(super) struct DelayedArgs {
    /// Only topics that match this filter, such as 'plant/7/#'
    filter: Option<String>,
    #[command(subcommand)]
    command: Option<DelayedCommand>,
}

#[derive(Debug, Subcommand)]
enum DelayedCommand {
    /// List the waiting messages, in the order in which they are due
    List {
        /// Only topics that match this filter, such as 'plant/7/#'
        filter: Option<String>,
    },
    /// Cancel waiting messages, so that they are never published
    Cancel {
        /// The ids from the list
        #[arg(value_name = "ID", required_unless_present = "filter")]
        ids: Vec<String>,
        /// Cancel all messages for a topic, or for a filter such as 'plant/7/#'
        #[arg(long, conflicts_with = "ids")]
        filter: Option<String>,
    },
}

impl AdminClient<'_> {
    pub(super) fn run_delayed(&self, args: &DelayedArgs) -> Result<(), CtlError> {
        match (&args.command, &args.filter) {
            (None, filter) | (Some(DelayedCommand::List { filter }), None) => self.list_delayed(filter.as_deref()),
            (Some(DelayedCommand::Cancel { filter: Some(filter), .. }), None) => self.cancel_matching_delayed(filter),
            (Some(DelayedCommand::Cancel { ids, filter: None }), None) => self.cancel_delayed_by_id(ids),
            (Some(_), Some(_)) => Err(CtlError::ArgumentBeforeCommand { example: "delayed cancel --filter FILTER" }),
        }
    }

    /// Returns the query for the messages in the command's scope that match `filter`.
    fn delayed_query(&self, filter: Option<&str>) -> String {
        match filter {
            Some(filter) => query_suffix(&[("filter", Some(&self.full_name(filter)))]),
            None => query_suffix(&[("tenant", self.tenant)]),
        }
    }

    fn list_delayed(&self, filter: Option<&str>) -> Result<(), CtlError> {
        let query = self.delayed_query(filter);
        let mut messages = Vec::new();
        let mut cursor = None;
        let totals: DelayedTotals = loop {
            let cursor_query = query_suffix(&[("cursor", cursor.as_deref())]);
            let response = self.get(&format!("delayed?limit={PAGE_SIZE}{query}{cursor_query}"))?;
            let page: List<Value> = self.parse(&response)?;
            for item in &page.items {
                self.print(item, |message| messages.push(message))?;
            }
            cursor = page.next;
            if cursor.is_none() {
                break self.parse(&response)?;
            }
        };
        if !self.json {
            self.print_delayed(&messages, &totals);
        }
        Ok(())
    }

    fn print_delayed(&self, messages: &[DelayedMessageView], totals: &DelayedTotals) {
        let columns = columns!(DelayedMessageView:
            id = |item| item.schedule.id,
            due_at = |item| item.schedule.due_at,
            topic = |item| item.message.topic,
            qos = |item| item.message.qos,
            retain = |item| item.schedule.retain,
            clientid = |item| item.message.clientid,
            payload = |item| payload_preview(&item.message),
        );
        self.print_table(&TextTable::from_items(messages, &columns));
        let listed = format_count(messages.len() as u64, "message");
        if self.tenant.is_some() {
            println!("{listed} listed");
        } else {
            let bytes = format_bytes(totals.total_bytes);
            println!("{listed} listed; the cluster holds {} ({bytes})", totals.total_messages);
        }
    }

    fn cancel_matching_delayed(&self, filter: &str) -> Result<(), CtlError> {
        let path = format!("delayed?filter={}", percent::encode(&self.full_name(filter)));
        let mut cancelled = 0;
        let mut too_late = 0;
        let mut cursor = None;
        loop {
            let cursor_query = query_suffix(&[("cursor", cursor.as_deref())]);
            let response: CancelDelayedResponse =
                self.parse(&self.request_json("DELETE", &format!("{path}{cursor_query}"))?)?;
            cancelled += response.cancelled;
            too_late += response.too_late;
            cursor = response.next;
            if cursor.is_none() {
                self.print_cancelled_count(cancelled);
                return if too_late == 0 { Ok(()) } else { Err(CtlError::DelayedBeingPublished(too_late)) };
            }
        }
    }

    /// Cancels all of the messages that are still waiting, and then fails if any was not.
    fn cancel_delayed_by_id(&self, ids: &[String]) -> Result<(), CtlError> {
        self.check_method_allowed("DELETE")?;
        let ids: BTreeSet<&str> = ids.iter().map(String::as_str).collect();
        let mut missed = ids.clone();
        for id in self.delayed_ids_in_scope(&ids)? {
            match self.send("DELETE", &format!("delayed/{}", percent::encode(&id)), "application/json") {
                Ok(_) => drop(missed.remove(id.as_str())),
                Err(CtlError::Refused { status: 404, .. }) => {}
                Err(error) => return Err(error),
            }
        }
        self.print_cancelled_count((ids.len() - missed.len()) as u64);
        if missed.is_empty() { Ok(()) } else { Err(CtlError::DelayedNotWaiting(Vec::from_iter(missed).join(", "))) }
    }

    /// Returns those of `ids` that the command may cancel. An id does not show its tenant, so that takes the tenant's list.
    fn delayed_ids_in_scope(&self, ids: &BTreeSet<&str>) -> Result<Vec<String>, CtlError> {
        if self.tenant.is_none() {
            return Ok(ids.iter().map(ToString::to_string).collect());
        }
        let mut own = Vec::new();
        self.visit_items("delayed", &self.delayed_query(None), |item| {
            let DelayedSchedule { id, .. } = self.parse(item)?;
            if ids.contains(id.as_str()) {
                own.push(id);
            }
            Ok(())
        })?;
        Ok(own)
    }

    fn print_cancelled_count(&self, cancelled: u64) {
        self.print_json_or(&json!({ "cancelled": cancelled }), || {
            println!("{} cancelled", format_count_were(cancelled, "message"));
        });
    }
}
