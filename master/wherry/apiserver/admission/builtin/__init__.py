"""The admission plugins that are compiled in; `admission.plugins` has their order."""
