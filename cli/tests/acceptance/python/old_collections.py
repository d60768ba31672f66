"""Gives `riak` 2.7.0 back what Python has dropped since its release."""

import collections
import collections.abc

for name in collections.abc.__all__:
    if not hasattr(collections, name):
        setattr(collections, name, getattr(collections.abc, name))

namedtuple = collections.namedtuple
collections.namedtuple = lambda *names, verbose=None, **more: namedtuple(*names, **more)
