"""Discovery and OpenAPI documents of all built-in kinds, made once: they take a while."""

from wherry.apiserver.documents.discovery import Discovery
from wherry.apiserver.documents.openapi import OpenApi
from wherry.kinds.catalogue import Catalogue

CATALOGUE = Catalogue()
DISCOVERY = Discovery(CATALOGUE)
OPENAPI = OpenApi(CATALOGUE)
