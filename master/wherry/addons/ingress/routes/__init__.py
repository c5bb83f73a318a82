"""The HTTPRoutes of the Gateway API as rules of the table: matches, filters and sessions."""
