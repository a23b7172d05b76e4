//! Describes PostgreSQL's errors.

pub const DATA_EXCEPTION: &str = "22";
/// They depend on the server's language.
const QUOTATION_MARKS: [char; 6] = ['"', '«', '»', '„', '“', '”'];

/// The server's own message, or else the cause of the client's.
pub fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), std::error::Error::source(error)) {
        (Some(error), _) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

/// Like [`describe`], without the value that a data exception quotes. The text reaches log files, from which
/// no erasure removes it. The other classes quote the names of columns and constraints.
pub fn describe_row_error(error: &tokio_postgres::Error) -> String {
    let text = describe(error);
    if error.code().is_some_and(|state| state.code().starts_with(DATA_EXCEPTION)) {
        without_quotation(&text)
    } else {
        text
    }
}

/// Omits everything between the first and the last quotation mark, because the server does not escape those in a value.
fn without_quotation(text: &str) -> String {
    if let Some((before, rest)) = text.split_once(QUOTATION_MARKS)
        && let Some((_, after)) = rest.rsplit_once(QUOTATION_MARKS)
    {
        return format!("{before}\"...\"{after}");
    }
    text.to_owned()
}
