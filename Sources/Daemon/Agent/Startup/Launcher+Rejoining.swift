internal import Addressing
internal import Keys
internal import LeaseLedger
internal import LeaseStore
internal import Logging
internal import Node
internal import POSIX
internal import Settings

/// Lets a machine follow a token into another cluster, if it loses nothing by that.
extension Launcher {
    /// Sets the stored cluster aside if the token is of another one.
    func leavePreviousCluster() throws(StartFailure) {
        guard let token = configuration.token else { return }
        let reader = LeaseStoreReader(stateDirectory: configuration.stateDirectory)
        guard reader.daemonPresence == .down, let state = try? reader.readAll() else { return }
        let keys: KeyRingFile?
        do { keys = try KeyRingFile.read(in: configuration.stateDirectory) } catch { throw StartFailure(error) }
        guard let known = keys?.clusterID ?? state.clusterID, known != token.clusterID else { return }
        guard ClusterTies(state, keys: keys).mayChangeCluster else { return }
        do {
            let folder = try PreviousCluster.setAside(known, in: configuration.stateDirectory)
            log.notice(
                "this machine joins the token's cluster; the files of its former one are kept in \(folder)",
                id: "cluster-changed", ["path": folder])
        } catch {
            throw StartFailure("\(error)")
        }
    }
}

extension FeltdConfiguration {
    /// The networks of the clusters that were set aside.
    var leftNetworks: [(network: IPv4Block, ipv6: AnyIPBlock)] {
        StateDirectory(stateDirectory).formerClusters.compactMap { folder in
            guard let state = try? LeaseStoreReader(stateDirectory: folder.path).readAll(),
                let settings = state.settings, let clusterID = state.clusterID
            else { return nil }
            return (settings.pool.network, IPv6Pool(settings, clusterID: clusterID).network)
        }
    }
}
