//! The table that says what becomes of each setting. It names the old settings without their values, which may be secrets.

use std::collections::BTreeMap;
use std::fmt;

use rollcall_terminal::cell;

/// In the order in which they are printed: what matters most comes last, and stays on the screen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Same,
    Differs,
    LeftOut,
    /// Somebody may do what the other broker has refused.
    Wider,
}

/// Characters of the first column. After a longer entry, the second column begins on the next line.
const WIDEST: usize = 48;
/// How many earlier rows a new one is compared with. An import can have millions.
const MAX_DUPLICATE_DISTANCE: usize = 32;

#[derive(Default)]
pub struct Report(BTreeMap<Verdict, Vec<[String; 2]>>);

impl Report {
    pub fn add(&mut self, verdict: Verdict, what: &str, result: &str) {
        let rows = self.0.entry(verdict).or_default();
        let row = [what, result].map(|text| cell(&text.into()));
        // A line that applies to several listeners adds the same row for each.
        if !rows.iter().rev().take(MAX_DUPLICATE_DISTANCE).any(|earlier| *earlier == row) {
            rows.push(row);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths = self.0.values().flatten().map(|[what, _]| what.chars().count());
        let width = widths.filter(|width| *width <= WIDEST).max().unwrap_or(0);
        for (verdict, rows) in &self.0 {
            f.write_str(match verdict {
                Verdict::Same => "TAKEN OVER UNCHANGED\n",
                Verdict::Differs => "DIFFERENT\n",
                Verdict::LeftOut => "LEFT OUT\n",
                Verdict::Wider => "ALLOWS MORE THAN BEFORE\n",
            })?;
            for [what, result] in rows {
                if what.chars().count() > width {
                    writeln!(f, "  {what}\n  {:width$}  {result}", "")?;
                } else {
                    writeln!(f, "  {what:width$}  {result}")?;
                }
            }
            writeln!(f)?;
        }
        Ok(())
    }
}
