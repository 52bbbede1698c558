//! TXT and CAA records, for the check whether a certificate can be ordered.

use hickory_resolver::proto::rr::{RData, RecordType};
use tokio::time::timeout;

use super::{DNS_TIMEOUT, NameResolver, now};

impl NameResolver {
    /// Returns the texts of the TXT records of a name.
    pub async fn txt_records(&self, name: &str) -> Result<Vec<String>, String> {
        let records = self.records(name, RecordType::TXT).await?;
        Ok(records
            .iter()
            .filter(|data| matches!(data, RData::TXT(_)))
            .map(ToString::to_string)
            .collect())
    }

    /// Returns the tag and the value of each CAA record of a name.
    pub async fn caa_records(&self, name: &str) -> Result<Vec<(String, String)>, String> {
        let tag_and_value = |data: RData| match data {
            RData::CAA(record) => Some((
                record.tag.to_ascii_lowercase(),
                String::from_utf8_lossy(&record.value).into_owned(),
            )),
            _ => None,
        };
        Ok(self
            .records(name, RecordType::CAA)
            .await?
            .into_iter()
            .filter_map(tag_and_value)
            .collect())
    }

    async fn records(&self, name: &str, kind: RecordType) -> Result<Vec<RData>, String> {
        let (_, dns) = self.0.files.lock().await.refresh(now()).await;
        let dns = dns.ok_or("this machine has no name server")?;
        dns.clear_cache();

        let lookup = dns.query(|resolver| {
            let name = format!("{name}.");
            async move { resolver.lookup(name, kind).await }
        });
        match timeout(DNS_TIMEOUT, lookup)
            .await
            .map_err(|_| "the name server does not respond")?
        {
            Ok(lookup) => Ok(lookup.answers().iter().map(|record| record.data.clone()).collect()),
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            Err(error) => Err(error.to_string()),
        }
    }
}
