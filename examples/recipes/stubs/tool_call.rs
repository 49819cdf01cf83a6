include!("../tool_call.rs");

use crate::downstream;

async fn create_ticket(arguments: &Value) -> anyhow::Result<String> {
    let number = downstream::request("create_ticket", arguments.to_string()).await?;
    Ok(format!("ticket {number}"))
}

pub(crate) async fn call() -> anyhow::Result<String> {
    let result = call_tool("run-1", Some("call-1"), json!({ "title": "Refund" })).await;
    anyhow::ensure!(result["is_error"] == false, result);
    Ok(result.to_string())
}
