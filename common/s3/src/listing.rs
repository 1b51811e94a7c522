//! Parses the responses of `ListObjectsV2`.

use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ListingPage {
    #[serde(default)]
    pub(crate) contents: Vec<ListedObject>,
    #[serde(default)]
    is_truncated: bool,
    pub(crate) next_continuation_token: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedObject {
    pub key: String,
    pub size: u64,
}

impl ListingPage {
    /// Returns `None` if the body is not a listing, such as a web page, or if it is truncated and cannot be continued.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(body).ok().filter(|text| text.contains("<ListBucketResult"))?;
        let mut page: Self = quick_xml::de::from_str(text).ok()?;
        page.next_continuation_token.take_if(|token| token.is_empty());
        (!page.is_truncated || page.next_continuation_token.is_some()).then_some(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_pages_parse_with_and_without_optional_fields() {
        let page = ListingPage::parse(
            br#"<?xml version="1.0" encoding="UTF-8"?>
            <ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>shop</Name>
            <Contents><Key>a &amp; b</Key><LastModified>2026-11-06T03:00:00.000Z</LastModified>
            <ETag>"e"</ETag><Size>7</Size><Owner><ID>1</ID></Owner></Contents>
            <CommonPrefixes><Prefix>masters/old/</Prefix></CommonPrefixes>
            <Contents><Size>8</Size><Key>c</Key></Contents>
            <NextContinuationToken>t</NextContinuationToken></ListBucketResult>"#,
        )
        .unwrap();
        let objects: Vec<_> = page.contents.iter().map(|object| (object.key.as_str(), object.size)).collect();
        assert_eq!(objects, [("a & b", 7), ("c", 8)]);
        assert_eq!(page.next_continuation_token.as_deref(), Some("t"));
        let empty =
            ListingPage::parse(b"<ListBucketResult><KeyCount>0</KeyCount></ListBucketResult>").unwrap();
        assert!(empty.contents.is_empty() && empty.next_continuation_token.is_none());
        assert!(ListingPage::parse(b"<html></html>").is_none());
    }
}
