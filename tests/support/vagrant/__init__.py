"""Runs the Vagrantfile with real Vagrant, on two providers that need no hypervisor."""
