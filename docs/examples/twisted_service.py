"""A service of Twisted: `twistd --nodaemon --python twisted_service.py`."""

import os

from twisted.application.service import Application, Service
from twisted.internet import reactor
from twisted.internet.defer import Deferred

from serfd.tx import Cluster


class Membership(Service):
    def startService(self) -> None:
        super().startService()
        key, seeds = os.environ["CLUSTER_KEY"], ["10.0.0.1:7946"]
        self.cluster = Cluster(reactor, "app1", bind="0.0.0.0:7947", key=key, retry_join=seeds)

    def stopService(self) -> Deferred[None]:
        super().stopService()
        return self.cluster.close()


application = Application("app")
Membership().setServiceParent(application)
