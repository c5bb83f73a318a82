"""Container images made from Debian packages, without docker.

Begin with `recipes.py`, which says what is in each image, and go on to `build.py`, which fills a
registry with them. An image passes these modules from top to bottom:

    apt_index, debian  find and unpack the Debian packages
    rootfs             collects their files in memory, and writes them as a layer
    oci                makes an image of layers and a configuration

`on_demand.py` builds large images only when somebody asks for them, such as those of
`applications.py`. Each remaining module is a stand-in for one well-known image, as `restic.py` is.
"""
