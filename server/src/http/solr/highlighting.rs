//! Solr's parameters and response section for highlighting.
//!
//! Applications insert snippets into pages as HTML, so stored text is always escaped. Solr escapes only on request.
//!
//! Reference: <https://solr.apache.org/guide/solr/latest/query-guide/highlighting.html>.

use super::{Parameters, field_names, invalid};
use rondel_search::{Error, HighlightOptions, Highlights, Snippet};
use serde_json::Value;

/// `hl.method` chooses between Solr's implementations, and has no effect.
const SUPPORTED: [&str; 13] = [
    "encoder",
    "fl",
    "fragsize",
    "highlightMultiTerm",
    "maxAnalyzedChars",
    "method",
    "requireFieldMatch",
    "simple.post",
    "simple.pre",
    "snippets",
    "tag.post",
    "tag.pre",
    "usePhraseHighlighter",
];
/// The tags are repeated for each match, so long ones would multiply the size of a response.
const TAG_BYTES_MAX: usize = 128;

impl<'a> Parameters<'a> {
    pub(super) fn highlight_options(&self) -> Result<Option<HighlightOptions>, Error> {
        if !self.flag("hl")? {
            return Ok(None);
        }
        self.check_family("hl", &SUPPORTED, &[])?;
        self.check_choice("hl.encoder", &["html"])?;
        self.check_choice("hl.highlightMultiTerm", &["true"])?;
        self.check_choice("hl.usePhraseHighlighter", &["true"])?;
        if self.tags().iter().any(|tag| tag.len() > TAG_BYTES_MAX) {
            return Err(invalid(format!(
                "hl.tag.pre and hl.tag.post have at most {TAG_BYTES_MAX} bytes each"
            )));
        }

        let mut options = HighlightOptions::default();
        options.fields = field_names(self.all("hl.fl"))?;
        options.snippets = self.number("hl.snippets")?.unwrap_or(options.snippets);
        options.snippet_chars = self.number("hl.fragsize")?.unwrap_or(options.snippet_chars);
        options.analyzed_chars = self.number("hl.maxAnalyzedChars")?.unwrap_or(options.analyzed_chars);
        options.requires_field_match = options.fields.is_empty() || self.flag("hl.requireFieldMatch")?;
        Ok(Some(options))
    }

    /// Returns the section `highlighting`.
    pub(super) fn highlighting(&self, documents: &[Highlights]) -> Value {
        let tags = self.tags();
        let field = |(name, snippets): (&String, &Vec<Snippet>)| {
            (name.clone(), snippets.iter().map(|snippet| html(snippet, tags)).collect::<Value>())
        };
        documents
            .iter()
            .map(|document| (&document.id, document.fields.iter().map(field).collect::<Value>()))
            .collect()
    }

    /// The markup before and after a match.
    fn tags(&self) -> [&'a str; 2] {
        [
            self.first("hl.tag.pre").or(self.first("hl.simple.pre")).unwrap_or("<em>"),
            self.first("hl.tag.post").or(self.first("hl.simple.post")).unwrap_or("</em>"),
        ]
    }
}

fn html(snippet: &Snippet, [before, after]: [&str; 2]) -> String {
    snippet.render(before, after, |text| {
        let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        text.replace('"', "&quot;").replace('\'', "&#39;")
    })
}
