internal import CSQLite
internal import Glibc
internal import POSIX

/// A connection to one database file, used by one isolation domain at a time. Every failure is a `StoreError`.
struct Connection: ~Copyable {
    enum Access: Sendable {
        case readWrite
        case readOnly
        /// Access without locks and without the log, for a file that nobody writes.
        case immutable
    }

    private let handle: OpaquePointer
    /// The path that errors name.
    let path: String

    /// - Parameter shownAs: the path that errors name, if `path` is a temporary file.
    init(path: String, access: Access, shownAs: String? = nil) throws(StoreError) {
        let mode = access == .readWrite ? SQLITE_OPEN_READWRITE : SQLITE_OPEN_READONLY
        let flags = mode | SQLITE_OPEN_URI | SQLITE_OPEN_NOMUTEX | SQLITE_OPEN_EXRESCODE
        var opened: OpaquePointer?
        let code = sqlite3_open_v2(Self.uri(path, access), &opened, flags, nil)
        guard code == SQLITE_OK, let opened else {
            defer { sqlite3_close_v2(opened) }
            throw StoreError(sqlite: code, of: opened, path: shownAs ?? path)
        }
        sqlite3_busy_timeout(opened, 2_000)
        handle = opened
        self.path = shownAs ?? path
    }

    deinit { sqlite3_close_v2(handle) }

    /// A path as SQLite's URI (sqlite.org/uri.html).
    static func uri(_ path: String, _ access: Access) -> String {
        let escaped = path.replacing("%", with: "%25").replacing("?", with: "%3f").replacing("#", with: "%23")
        // The empty host keeps a path that begins with two slashes from being read as a host.
        let file = (path.hasPrefix("/") ? "file://" : "file:./") + escaped
        return switch access {
        case .immutable: file + "?immutable=1"
        case .readOnly: file + "?mode=ro"
        case .readWrite: file
        }
    }

    /// Runs statements without parameters and discards their rows.
    func execute(_ sql: String) throws(StoreError) {
        let code = sqlite3_exec(handle, sql, nil, nil, nil)
        guard code == SQLITE_OK else { throw StoreError(sqlite: code, of: handle, path: path) }
    }

    func prepare(_ sql: String) throws(StoreError) -> Statement {
        var statement: OpaquePointer?
        let code = sqlite3_prepare_v3(handle, sql, -1, 0, &statement, nil)
        guard code == SQLITE_OK, let statement else { throw StoreError(sqlite: code, of: handle, path: path) }
        return Statement(handle: statement, path: path)
    }

    /// The first column of the first row as an integer.
    func integer(_ sql: String) throws(StoreError) -> Int64? {
        let statement = try prepare(sql)
        return try statement.step() ? statement.integer(0) : nil
    }

    /// The first column of the first row as text.
    func text(_ sql: String) throws(StoreError) -> String? {
        let statement = try prepare(sql)
        return try statement.step() ? statement.text(0, maxBytes: 65_536) : nil
    }

    /// A statement that inserts a row or updates these columns of the row with the same key. It leaves the columns of a
    /// later release alone.
    func prepareUpsert(_ table: String, key: [String], _ columns: [String]) throws(StoreError) -> Statement {
        let all = key + columns
        return try prepare(
            """
            INSERT INTO \(table) (\(all.joined(separator: ", "))) VALUES (\(all.map { _ in "?" }.joined(separator: ", ")))
            ON CONFLICT (\(key.joined(separator: ", ")))
            DO UPDATE SET \(columns.map { "\($0) = excluded.\($0)" }.joined(separator: ", "))
            """)
    }

    /// Writes everything that `body` writes, or nothing. The connection stays usable after a failure.
    func transaction<Result>(_ kind: String = "IMMEDIATE", _ body: () throws -> Result) throws(StoreError) -> Result {
        try execute("BEGIN \(kind)")
        do {
            let result = try body()
            try execute("COMMIT")
            return result
        } catch {
            // SQLite rolls back by itself after some failures, such as a full disk.
            if sqlite3_get_autocommit(handle) == 0 { try? execute("ROLLBACK") }
            throw StoreError(from: error, path: path)
        }
    }

    /// Whether closing leaves the write-ahead log as it is, so that damaged files are kept as they were found.
    func keepLogOnClose(_ keep: Bool) { _ = csqlite_keep_log_on_close(handle, keep ? 1 : 0) }
}

/// A value for a statement's parameter.
enum SQLiteValue: Hashable, Sendable {
    case null
    case integer(Int64)
    case text(String)
    case blob([UInt8])

    /// SQLite's integers are signed; an unsigned value keeps its bits.
    static func unsigned(_ value: UInt64?) -> SQLiteValue { value.map { .integer(Int64(bitPattern: $0)) } ?? .null }
    static func flag(_ value: Bool) -> SQLiteValue { .integer(value ? 1 : 0) }
    static func printed(_ value: (some CustomStringConvertible)?) -> SQLiteValue {
        value.map { .text($0.description) } ?? .null
    }
}

struct Statement: ~Copyable {
    private let handle: OpaquePointer
    private let path: String

    fileprivate init(handle: OpaquePointer, path: String) {
        self.handle = handle
        self.path = path
    }

    deinit { sqlite3_finalize(handle) }

    private func check(_ code: Int32) throws(StoreError) {
        guard code == SQLITE_OK else { throw StoreError(sqlite: code, of: sqlite3_db_handle(handle), path: path) }
    }

    /// Binds the values to parameters 1, 2, …
    func bind(_ values: [SQLiteValue]) throws(StoreError) {
        for (offset, value) in values.enumerated() {
            let index = Int32(offset + 1)
            switch value {
            case .null: try check(sqlite3_bind_null(handle, index))
            case .integer(let integer): try check(sqlite3_bind_int64(handle, index, integer))
            case .text(let text):
                try check(csqlite_bind_text(handle, index, text, Int32(truncatingIfNeeded: text.utf8.count)))
            case .blob(let bytes) where bytes.isEmpty: try check(sqlite3_bind_zeroblob(handle, index, 0))
            case .blob(let bytes):
                try check(csqlite_bind_blob(handle, index, bytes, Int32(truncatingIfNeeded: bytes.count)))
            }
        }
    }

    /// Steps once. True if a row is ready, false if the statement is done.
    func step() throws(StoreError) -> Bool {
        let code = sqlite3_step(handle)
        if code == SQLITE_ROW { return true }
        if code != SQLITE_DONE { try check(code) }
        return false
    }

    /// Runs the statement to its end with these values. It can be run again.
    func run(_ values: [SQLiteValue]) throws(StoreError) {
        defer { sqlite3_reset(handle) }
        try bind(values)
        while try step() {}
    }

    // Columns of the current row, from 0. Rows are untrusted input: nil if the column has another type or is too long.

    func isNull(_ column: Int32) -> Bool { sqlite3_column_type(handle, column) == SQLITE_NULL }

    func integer(_ column: Int32) -> Int64? {
        sqlite3_column_type(handle, column) == SQLITE_INTEGER ? sqlite3_column_int64(handle, column) : nil
    }

    func unsigned(_ column: Int32) -> UInt64? { integer(column).map { UInt64(bitPattern: $0) } }

    func blob(_ column: Int32, maxBytes: Int) -> [UInt8]? {
        guard sqlite3_column_type(handle, column) == SQLITE_BLOB else { return nil }
        return bytes(sqlite3_column_blob(handle, column), column, maxBytes)
    }

    func text(_ column: Int32, maxBytes: Int = 64) -> String? {
        guard sqlite3_column_type(handle, column) == SQLITE_TEXT else { return nil }
        return bytes(UnsafeRawPointer(sqlite3_column_text(handle, column)), column, maxBytes)
            .flatMap { String(validating: $0, as: UTF8.self) }
    }

    /// A value in its printed form, such as a subnet. Nil if `parse` throws.
    func parsed<Value>(_ column: Int32, _ parse: (String) throws -> Value) -> Value? {
        text(column).flatMap { try? parse($0) }
    }

    private func bytes(_ start: UnsafeRawPointer?, _ column: Int32, _ maxBytes: Int) -> [UInt8]? {
        let count = Int(sqlite3_column_bytes(handle, column))
        guard count <= maxBytes else { return nil }
        return count == 0 ? [] : start.map { Array(UnsafeRawBufferPointer(start: $0, count: count)) }
    }
}

extension StoreError {
    /// - Parameters:
    ///   - code: an extended result code (sqlite.org/rescode.html).
    ///   - connection: the connection that failed.
    fileprivate init(sqlite code: Int32, of connection: OpaquePointer?, path: String) {
        let systemCode = sqlite3_system_errno(connection)
        let system = systemCode == 0 ? "" : ", errno: \(errorText(systemCode))"
        var kind = Kind(sqlite: code, errno: systemCode)
        // SQLite does not always keep the errno of a write that a read-only file system refused.
        if kind == .inputOutput, access(path, W_OK) != 0, errno == EROFS { kind = .readOnly }
        self.init(kind, path: path, detail: "SQLite \(code): \(String(cString: sqlite3_errmsg(connection)))\(system)")
    }
}

extension StoreError.Kind {
    /// SQLite sets errno only for input and output, and may leave one from an earlier call.
    fileprivate init(sqlite code: Int32, errno systemCode: Int32) {
        let system = Self(errno: systemCode)
        switch code & 0xFF {
        case SQLITE_FULL: self = .diskFull
        case SQLITE_READONLY: self = .readOnly
        case SQLITE_IOERR where system != .diskFull && system != .readOnly: self = .inputOutput
        case SQLITE_IOERR, SQLITE_CANTOPEN: self = system ?? .inputOutput
        case SQLITE_BUSY, SQLITE_LOCKED: self = .busy
        case SQLITE_NOTADB: self = .notADatabase
        case SQLITE_CORRUPT: self = .damaged
        case SQLITE_PERM, SQLITE_AUTH: self = .notPermitted
        default: self = .unexpected
        }
    }
}
