internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import POSIX

/// Lets a machine follow a token into another cluster, if it loses nothing by that.
extension Launcher {
    /// Sets the stored cluster aside if the token is of another one, and this machine has left it, or has neither a peer
    /// nor a container. `systemctl start feltd` on a fresh machine founds such a cluster.
    func leaveFormerCluster() throws(StartFailure) {
        guard let token = configuration.token else { return }
        let reader = LeaseStoreReader(stateDirectory: configuration.stateDirectory)
        guard reader.daemonPresence == .down, let state = try? reader.readAll() else { return }
        let keys = try KeyRingFile.read(in: configuration.stateDirectory)
        guard let known = keys?.clusterID ?? state.clusterID, known != token.clusterID else { return }
        let hasLeft = state.own?.record?.record.role == .departed
        let isAlone =
            state.peers.isEmpty && state.flannelLeases.isEmpty && state.own?.claim?.claimClass != .used
            && keys?.access?.unverifiedRoster?.machines.count ?? 0 <= 1
        guard hasLeft || isAlone else { return }
        do {
            let folder = try FormerCluster.setAside(known, in: configuration.stateDirectory)
            log.notice(
                "this machine joins the token's cluster; the files of its former one are kept in \(folder)",
                id: "cluster-changed", ["path": folder])
        } catch {
            throw StartFailure("\(error)")
        }
    }
}
