"""The entry point of the image, which has no `wherry.cli`."""

from wherry.addons.ingress.command import command

command(prog_name="wherry ingress")
