import java.io.*;
import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.sql.*;
import java.util.*;
import org.mariadb.jdbc.MariaDbPoolDataSource;

/** Prints what MariaDB Connector/J returns in each of its modes. See compare_test.go. */
public class Compare {
    static final String[][] MODES = {
        {"text", ""},
        {"rewritten", "rewriteBatchedStatements=true"},
        {"prepared", "useServerPrepStmts=true"},
        {"strings", "useServerPrepStmts=true"},
        {"bulk", "useServerPrepStmts=true&useBulkStmts=true"},
        {"compressed", "useServerPrepStmts=true&useCompression=true"},
    };
    static final PrintStream OUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);

    interface Step {
        Object run() throws Exception;
    }

    final String mode;
    final Connection db;

    Compare(String mode, Connection db) {
        this.mode = mode;
        this.db = db;
    }

    public static void main(String[] args) throws Exception {
        String url = "jdbc:mariadb://" + System.getenv("PELORUS_HOST") + ":" + System.getenv("PELORUS_PORT") + "/app?";
        for (String[] mode : MODES) {
            String options = "user=root&" + mode[1];
            try (Connection db = DriverManager.getConnection(url + options)) {
                Compare c = new Compare(mode[0], db);
                c.scenario();
                c.batches();
                c.streaming();
                c.timeouts();
                c.connectionState();
                c.metadata();
                c.procedure();
                c.pool(url + options);
            }
        }
    }

    void report(String name, Step step) throws Exception {
        Object result;
        try {
            result = step.run();
        } catch (SQLException e) {
            System.err.println(mode + ": " + name + ": " + e.getMessage());
            result = "error " + e.getErrorCode() + " " + e.getSQLState();
        }
        OUT.println(mode + "\t" + name + "\t" + result);
    }

    /** Returns the named columns of all rows, or all columns with their types. */
    static String rows(ResultSet rs, String... columns) throws SQLException {
        try (rs) {
            List<String> header = new ArrayList<>();
            List<Integer> positions = new ArrayList<>();
            for (String column : columns) {
                positions.add(rs.findColumn(column));
            }
            if (columns.length == 0) {
                ResultSetMetaData meta = rs.getMetaData();
                for (int i = 1; i <= meta.getColumnCount(); i++) {
                    header.add(meta.getColumnLabel(i) + " " + meta.getColumnClassName(i));
                    positions.add(i);
                }
            }
            List<List<String>> rows = new ArrayList<>();
            while (rs.next()) {
                List<String> row = new ArrayList<>();
                for (int i : positions) {
                    row.add(rs.getString(i));
                }
                rows.add(row);
            }
            return header + " " + rows;
        }
    }

    Object bound(String value) {
        if (value.equals("NULL")) return null;
        if (mode.equals("strings")) return value;
        if (value.matches("0|[1-9]\\d*")) return Long.valueOf(value);
        if (value.matches("\\d+\\.\\d+")) return new BigDecimal(value);
        return value;
    }

    Object execute(String sql, String... values) throws SQLException {
        switch (sql) {
            case "BEGIN":
                db.setAutoCommit(false);
                return "ok";
            case "COMMIT":
                db.commit();
                db.setAutoCommit(true);
                return "ok";
            case "ROLLBACK":
                db.rollback();
                db.setAutoCommit(true);
                return "ok";
        }
        try (PreparedStatement s = db.prepareStatement(sql)) {
            for (int i = 0; i < values.length; i++) {
                s.setObject(i + 1, bound(values[i]));
            }
            return s.execute() ? rows(s.getResultSet()) : s.getUpdateCount();
        }
    }

    void scenario() throws Exception {
        for (String line : Files.readAllLines(Path.of("testdata/scenario.txt"))) {
            if (line.isEmpty() || line.startsWith("#")) continue;
            String[] parts = line.replaceFirst("^! ", "").split(" \\| ");
            report(line, () -> execute(parts[0], Arrays.copyOfRange(parts, 1, parts.length)));
        }
    }

    /** Inserts the events first to last in one batch, and returns the counts. */
    int[] insertEvents(PreparedStatement s, int first, int last) throws SQLException {
        for (int n = first; n <= last; n++) {
            s.setObject(1, bound("" + n));
            s.setString(2, n % 3 == 0 ? null : "event " + n);
            s.addBatch();
        }
        return s.executeBatch();
    }

    /** Returns the rows that the generated keys identify. The keys themselves may have other gaps. */
    List<Object> eventsByKey(Statement s) throws SQLException {
        List<Object> events = new ArrayList<>();
        try (ResultSet keys = s.getGeneratedKeys()) {
            while (keys.next()) {
                events.add(execute("SELECT n FROM event WHERE id = ?", keys.getString(1)));
            }
        }
        return events;
    }

    void batches() throws Exception {
        execute("DELETE FROM event");
        String insert = "INSERT INTO event (n, body) VALUES (?, ?)";
        report("keys of a batch", () -> {
            try (PreparedStatement s = db.prepareStatement(insert, Statement.RETURN_GENERATED_KEYS)) {
                return Arrays.toString(insertEvents(s, 1, 5)) + eventsByKey(s);
            }
        });
        report("keys of several rows", () -> {
            try (Statement s = db.createStatement()) {
                s.executeUpdate("INSERT INTO event (n) VALUES (6), (7), (8)", Statement.RETURN_GENERATED_KEYS);
                return eventsByKey(s);
            }
        });
        report("batch in a transaction", () -> {
            execute("BEGIN");
            try (PreparedStatement s = db.prepareStatement(insert)) {
                return Arrays.stream(insertEvents(s, 9, 300)).sum();
            } finally {
                execute("COMMIT");
            }
        });
        report("batch of updates", () -> {
            try (PreparedStatement s = db.prepareStatement("UPDATE product SET price = price + ? WHERE id = ?")) {
                for (String id : List.of("1", "4", "99", "2")) {
                    s.setObject(1, bound("0.10"));
                    s.setObject(2, bound(id));
                    s.addBatch();
                }
                return Arrays.toString(s.executeBatch()) + execute("SELECT id, price FROM product ORDER BY id");
            }
        });
        report("batch with a duplicate", () -> {
            try (PreparedStatement s = db.prepareStatement("INSERT INTO sale (id, product_id) VALUES (?, 1)")) {
                for (String id : List.of("2", "4", "6")) {
                    s.setObject(1, bound(id));
                    s.addBatch();
                }
                return Arrays.toString(s.executeBatch());
            } catch (BatchUpdateException e) {
                return e.getErrorCode() + Arrays.toString(e.getUpdateCounts()) + execute("SELECT id FROM sale ORDER BY id");
            }
        });
        report("batch of upserts", () -> {
            String upsert = "INSERT INTO product (id, code, price) VALUES (?, ?, ?) "
                    + "ON DUPLICATE KEY UPDATE price = price + VALUES(price)";
            try (PreparedStatement s = db.prepareStatement(upsert)) {
                for (String id : List.of("1", "8", "4", "8")) {
                    s.setObject(1, bound(id));
                    s.setString(2, "code " + id);
                    s.setObject(3, bound("1.25"));
                    s.addBatch();
                }
                return Arrays.toString(s.executeBatch()) + execute("SELECT id, price FROM product ORDER BY id");
            }
        });
        report("Java's own types", () -> {
            try (PreparedStatement s = db.prepareStatement(
                    "UPDATE product SET added = ?, serial = ?, price = ? WHERE id > ? AND code <> ?")) {
                s.setObject(1, java.time.LocalDateTime.parse("2025-01-02T03:04:05.678901"));
                s.setBoolean(2, true);
                s.setFloat(3, 0.1f);
                s.setShort(4, (short) 1);
                s.setBytes(5, new byte[] {'a'});
                return s.executeUpdate() + " " + execute("SELECT * FROM product ORDER BY id");
            }
        });
        report("batch of statements", () -> {
            try (Statement s = db.createStatement()) {
                s.addBatch("UPDATE sale SET quantity = quantity + 1");
                s.addBatch("DELETE FROM sale WHERE id IN (2, 6)");
                return Arrays.toString(s.executeBatch());
            }
        });
    }

    void streaming() throws Exception {
        report("streamed parameter", () -> {
            try (PreparedStatement s = db.prepareStatement("UPDATE event SET body = ? WHERE n IN (1, 2, 3, 4)")) {
                s.setCharacterStream(1, new StringReader("\u65e5\u672c '\\".repeat(20_000)));
                return s.executeUpdate();
            }
        });
        report("streamed result", () -> {
            try (PreparedStatement s = db.prepareStatement("SELECT n, body FROM event WHERE n > ? ORDER BY n")) {
                s.setFetchSize(10);
                s.setObject(1, bound("0"));
                return rows(s.executeQuery()).hashCode();
            }
        });
        report("abandoned result", () -> {
            try (Statement s = db.createStatement()) {
                s.setFetchSize(1);
                s.executeQuery("SELECT n, body FROM event").next();
            }
            return execute("SELECT COUNT(*) AS n FROM event");
        });
        report("maximum rows", () -> {
            try (PreparedStatement s = db.prepareStatement("SELECT n FROM event ORDER BY n DESC")) {
                s.setMaxRows(3);
                return rows(s.executeQuery());
            }
        });
        report("updatable result", () -> {
            try (Statement s = db.createStatement(ResultSet.TYPE_SCROLL_INSENSITIVE, ResultSet.CONCUR_UPDATABLE);
                    ResultSet rs = s.executeQuery("SELECT id, quantity FROM sale ORDER BY id")) {
                while (rs.next()) {
                    rs.updateInt("quantity", 7);
                    rs.updateRow();
                }
            }
            return execute("SELECT * FROM sale ORDER BY id");
        });
    }

    void timeouts() throws Exception {
        // The driver sends SET STATEMENT to MariaDB, and otherwise KILL QUERY from another connection.
        report("! query timeout", () -> {
            try (PreparedStatement s = db.prepareStatement("SELECT id FROM product WHERE SLEEP(30 + id) = ? ORDER BY id")) {
                s.setQueryTimeout(1);
                s.setInt(1, 0);
                return rows(s.executeQuery());
            }
        });
        report("timeout of a write that waits for a lock", () -> {
            try (Connection other = DriverManager.getConnection(db.getMetaData().getURL(), "root", "")) {
                other.setAutoCommit(false);
                other.createStatement().execute("SELECT id FROM product WHERE id = 4 FOR UPDATE");
                execute("UPDATE product SET serial = 5 WHERE id = 1");
                try (Statement s = db.createStatement()) {
                    s.setQueryTimeout(1);
                    return s.executeUpdate("UPDATE product SET serial = 6 WHERE id IN (1, 4)");
                } catch (SQLException e) {
                    // The shard that did not wait must have undone its part.
                    return e.getErrorCode() + " " + execute("SELECT id, serial FROM product ORDER BY id");
                } finally {
                    other.rollback();
                }
            }
        });
        report("valid after a timeout", () -> db.isValid(30));
    }

    void connectionState() throws Exception {
        report("isolation", () -> {
            int initial = db.getTransactionIsolation();
            db.setTransactionIsolation(Connection.TRANSACTION_READ_COMMITTED);
            int changed = db.getTransactionIsolation();
            db.setTransactionIsolation(initial);
            return initial + " " + changed;
        });
        report("savepoint", () -> {
            execute("BEGIN");
            execute("UPDATE sale SET quantity = 1 WHERE id = 1");
            Savepoint savepoint = db.setSavepoint();
            execute("UPDATE sale SET quantity = 2");
            db.rollback(savepoint);
            db.releaseSavepoint(savepoint);
            execute("COMMIT");
            return execute("SELECT * FROM sale ORDER BY id");
        });
        report("warning", () -> {
            try (Statement s = db.createStatement()) {
                s.executeUpdate("INSERT IGNORE INTO sale (id, product_id) VALUES (4, 1), (3, 1)");
                SQLWarning warning = s.getWarnings();
                return s.getUpdateCount() + " " + (warning == null ? 0 : warning.getErrorCode());
            }
        });
    }

    void procedure() throws Exception {
        report("procedure", () -> {
            try (Statement s = db.createStatement()) {
                s.execute("DROP PROCEDURE IF EXISTS twice");
                s.execute("CREATE PROCEDURE twice(IN a INT, OUT b DECIMAL(10,2)) BEGIN SELECT a; SET b = 2 * a; END");
            }
            try (CallableStatement s = db.prepareCall("{call twice(?, ?)}")) {
                s.setObject(1, bound("21"));
                s.registerOutParameter(2, Types.DECIMAL);
                return rows(s.executeQuery()) + " " + s.getBigDecimal(2);
            }
        });
    }

    /** Checks that a pooled connection forgets its last user's state. */
    void pool(String url) throws Exception {
        report("pool", () -> {
            try (var pool = new MariaDbPoolDataSource(url + "&maxPoolSize=1&useResetConnection=true")) {
                try (Connection first = pool.getConnection()) {
                    first.setAutoCommit(false);
                    new Compare(mode, first).execute("DELETE FROM sale WHERE id > ?", "0");
                }
                try (Connection second = pool.getConnection()) {
                    return second.getAutoCommit() + " "
                            + new Compare(mode, second).execute("SELECT COUNT(*) AS n FROM sale WHERE id > ?", "0");
                }
            }
        });
    }

    /** Makes the calls of Hibernate, Flyway and Liquibase. */
    void metadata() throws Exception {
        DatabaseMetaData m = db.getMetaData();
        report("product", () -> m.getDatabaseProductName() + " " + m.getDatabaseMajorVersion() + " " + db.getCatalog());
        report("identifiers", () -> m.storesLowerCaseIdentifiers() + " " + m.supportsMixedCaseIdentifiers());
        report("catalogs", () -> rows(m.getCatalogs()).contains("[app]"));
        report("tables", () -> rows(m.getTables("app", null, "%", new String[] {"TABLE"}), "TABLE_CAT", "TABLE_NAME"));
        report("columns", () -> rows(m.getColumns("app", null, "%", "%")));
        report("routines", () -> rows(m.getProcedures("app", null, "%"), "PROCEDURE_NAME"));
        // The driver computes the rules with CASE. MySQL reports that as a BIGINT, or as an INT if
        // its plan has a temporary table, so only the values are compared.
        report("cross reference", () -> rows(m.getCrossReference("app", null, "product", "app", null, "sale"),
                "PKTABLE_CAT", "PKTABLE_SCHEM", "PKTABLE_NAME", "PKCOLUMN_NAME", "FKTABLE_CAT", "FKTABLE_SCHEM",
                "FKTABLE_NAME", "FKCOLUMN_NAME", "KEY_SEQ", "UPDATE_RULE", "DELETE_RULE", "FK_NAME", "PK_NAME",
                "DEFERRABILITY"));
        report("row identifier", () -> rows(m.getBestRowIdentifier("app", null, "sale", 0, true), "COLUMN_NAME"));
        for (String table : List.of("product", "sale")) {
            report("primary key of " + table, () -> rows(m.getPrimaryKeys("app", null, table)));
            report("indexes of " + table, () -> rows(m.getIndexInfo("app", null, table, false, true),
                    "TABLE_CAT", "INDEX_NAME", "NON_UNIQUE", "COLUMN_NAME"));
            report("imported keys of " + table, () -> rows(m.getImportedKeys("app", null, table)));
            report("exported keys of " + table, () -> rows(m.getExportedKeys("app", null, table)));
        }
        for (String sql : List.of(
                "SELECT id, code, price FROM product WHERE price > ? ORDER BY added",
                "SELECT s.id, p.code, p.price FROM sale s JOIN product p ON p.id = s.product_id WHERE s.quantity > ?")) {
            report("description of " + sql, () -> {
                try (PreparedStatement s = db.prepareStatement(sql)) {
                    String before = describe(s.getMetaData()) + s.getParameterMetaData().getParameterCount();
                    s.setInt(1, 0);
                    return before + describe(s.executeQuery().getMetaData());
                }
            });
        }
    }

    static String describe(ResultSetMetaData m) throws SQLException {
        List<Object> columns = new ArrayList<>();
        for (int i = 1; i <= m.getColumnCount(); i++) {
            columns.add(List.of(m.getCatalogName(i), m.getTableName(i), m.getColumnName(i), m.getColumnTypeName(i),
                    m.getPrecision(i), m.getScale(i), m.isNullable(i)));
        }
        return columns.toString();
    }
}
