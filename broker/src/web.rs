//! The web UI and the runbooks as static files. The build script generates them from `page/` and `docs/`.

use rollcall_admin::http::StaticFile;

/// All files of the web UI and the runbooks, each with its URL path and content type.
pub static FILES: &[StaticFile] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

#[cfg(test)]
mod tests {
    use rollcall_api::warnings::WarningKind;

    use super::*;

    #[test]
    fn every_warning_links_to_a_heading_that_is_served() {
        for kind in WarningKind::ALL {
            let link = kind.runbook();
            let (path, anchor) = link.split_once('#').expect(link);
            let page = FILES.iter().find(|file| file.path == path).expect(link);
            assert!(page.text.contains(&format!(" id=\"{anchor}\"")), "{link}");
        }
    }
}
