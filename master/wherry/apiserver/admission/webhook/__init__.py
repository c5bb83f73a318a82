"""Admission webhooks: `plugins` decides which are called, `hook` calls one, `response` checks it."""
