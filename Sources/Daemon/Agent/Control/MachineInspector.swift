internal import ControlAPI
internal import Formats
internal import Health
internal import Inspection
internal import Keys
internal import Node
internal import Settings

/// Reads what the status needs from the kernel and from files. Each part may block, so each has its own thread: a
/// stalled disk must not stall gossip.
struct MachineInspector: Sendable {
    private let configuration: FeltdConfiguration
    private let clusterID: UInt64
    private let keysAtStart: KeyRing?
    private let surveys = SurveyWorker<MachineFacts>()
    private let nextStartChecks = SurveyWorker<[StatusInfo.Note]>()
    private let keyFileReads = SurveyWorker<KeyRing?>()

    /// - Parameter keysAtStart: those of --key-file. A pipe can be read only once.
    init(_ setup: NodeSetup, keysAtStart: KeyRing?) {
        configuration = setup.configuration
        clusterID = setup.clusterID
        self.keysAtStart = keysAtStart
    }

    nonisolated(nonsending) func inspect(_ inspection: MachineJob.Inspection) async -> MachineJob.Findings {
        if surveys.isDue, let survey = inspection.survey {
            surveys.start {
                var facts = inspection.known
                survey.read(into: &facts)
                // A result with problems is never reused, since the operator may just have fixed them.
                return (facts, isReusable: facts.problems.isEmpty)
            }
        }
        if NextStartCheck.isNeeded, nextStartChecks.isDue {
            let check = NextStartCheck(
                running: configuration, clusterID: clusterID, settings: inspection.settings, ties: inspection.ties)
            nextStartChecks.start { (check.run(), isReusable: false) }
        }
        var findings = MachineJob.Findings()
        findings.facts = await surveys.findings() ?? MachineFacts()
        findings.edits = await nextStartChecks.findings() ?? []
        if inspection.readsKeyFile { findings.keyFile = await readKeyFile() }
        return findings
    }

    /// The current keys of --key-file. Nil if there is none, or if it cannot be read.
    nonisolated(nonsending) func readKeyFile() async -> KeyRing? {
        guard let path = configuration.keyFile else { return nil }
        if keyFileReads.isDue {
            keyFileReads.start { (InputFile.isStream(path) ? keysAtStart : try? KeyFile(path: path).read(), false) }
        }
        return await keyFileReads.findings() ?? nil
    }
}
