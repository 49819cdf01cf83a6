use axum::response::sse::{Event, Sse};
use futures_util::{Stream, TryStreamExt as _, stream};
use idem::http::StreamFailed;

pub(crate) fn answer(
    words: impl Stream<Item = std::io::Result<String>> + Send + 'static,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Sse<impl Stream<Item = Result<Event, StreamFailed>>> {
    let state = (Box::pin(words), Box::pin(stop));
    Sse::new(stream::try_unfold(state, |(mut words, mut stop)| async move {
        let word = tokio::select! {
            word = words.try_next() => word.map_err(StreamFailed::new)?,
            // `take_until(stop)` would store the partial answer as a complete one.
            () = &mut stop => return Err(StreamFailed::new("the answer was cut short")),
        };
        Ok(word.map(|word| (Event::default().data(word), (words, stop))))
    }))
}
