"""Large images, built only when somebody asks for them and pushed to a running lab."""

import hashlib
import inspect
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from lablib import state
from lablib.images import build, debian, recipes
from lablib.images.recipes import Recipe
from lablib.layout import CACHE, Layout


def ensure(layout: Layout, recipe: Recipe) -> tuple[str, ...]:
    """Put an image into the lab's registry; return its tags.

    Raises:
        LabError: it cannot be built or pushed.
    """
    with built(recipe) as (directory, tags):
        for tag in tags:
            build.push(directory, tag, f"{layout.registry}/{recipe.repository}")
    return tags


@contextmanager
def built(recipe: Recipe) -> Iterator[tuple[Path, tuple[str, ...]]]:
    """An image's OCI layout, which stays while the block runs, and its tags.

    The libraries that its packages need are added. The newest build is kept in the cache, until a
    package, the recipe's module or its tags change.

    Raises:
        LabError: it cannot be built.
    """
    libraries = debian.libraries(recipe.packages) - {*recipes.BASE, *recipe.packages}
    whole = replace(recipe, packages=(*sorted(libraries), *recipe.packages))
    versions = debian.candidates({*recipes.BASE, *whole.packages})
    source = Path(inspect.getfile(recipe.finish)).read_text()
    made_of = repr((build.recipes_key(), source, recipe.tags, sorted(versions.items()))).encode()
    kept = CACHE / "images" / recipe.repository / hashlib.sha256(made_of).hexdigest()[:12]
    tags = recipe.tags_for(versions)
    with state.exclusive("images"):
        if not kept.exists():
            shutil.rmtree(kept.parent, ignore_errors=True)
            packages = debian.download(versions, CACHE / "debs")
            ((_, images),) = build.build(versions, packages, [whole])
            build.write_layout(kept.with_suffix(".new"), images)
            kept.with_suffix(".new").rename(kept)
        yield kept, tags
