"""The gateway's part of event processing: sources, triggers, callbacks for deferred tasks, and subscriptions."""
