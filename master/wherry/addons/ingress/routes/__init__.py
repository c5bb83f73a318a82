"""The routes of Gateway API as rules of the table: matches, filters, sessions and policies."""
