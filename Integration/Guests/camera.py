"""An RTSP camera at port 554, made of GStreamer's server. It sends RTP only over UDP, to the port that SETUP names."""

import gi

gi.require_versions({"Gst": "1.0", "GstRtsp": "1.0", "GstRtspServer": "1.0"})
from gi.repository import GLib, Gst, GstRtsp, GstRtspServer

Gst.init(None)
factory = GstRtspServer.RTSPMediaFactory()
factory.set_launch("audiotestsrc is-live=true ! mulawenc ! rtppcmupay name=pay0")
factory.set_protocols(GstRtsp.RTSPLowerTrans.UDP)
server = GstRtspServer.RTSPServer()
server.set_service("554")
server.get_mount_points().add_factory("/live", factory)
server.attach(None)
GLib.MainLoop().run()
