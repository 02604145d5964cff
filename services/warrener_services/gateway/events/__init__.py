"""The gateway's side of the dispatcher: data sets, sources, answers and subscriptions."""
