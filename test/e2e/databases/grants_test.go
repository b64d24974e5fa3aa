package databases

import (
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// testAccountsStay must run while no other user is being changed.
func testAccountsStay(fx *fixture) {
	root := fx.root()
	root.createUser("reader")
	root.exec("GRANT SELECT ON *.* TO reader")
	reader := fx.connect(1, "reader", "shop")
	reader.exec("SHOW TABLES") // it waits for the server account

	// On MariaDB, the agent writes the passwords of users to the grant table.
	passwords := func() string {
		return fx.onServer(fx.primaries("shop")["-"],
			"SELECT 0 /*M! + SUM(CRC32(JSON_VALUE(Priv, '$.authentication_string'))) FROM mysql.global_priv */")
	}
	before, passwordsBefore := fx.statusOf("shop", "Com_alter_user"), passwords()
	root.createFilled("newcomer", "")
	reader.wantFilled("newcomer")
	reader.wantError("DROP DATABASE newcomer", errno.DatabaseAccessDenied)
	root.exec("DROP DATABASE newcomer")
	if n := fx.statusOf("shop", "Com_alter_user") - before; n != 0 {
		fx.t.Errorf("the agent has altered %d accounts", n)
	}
	if passwords() != passwordsBefore {
		fx.t.Error("the agent has changed a password in mysql.global_priv")
	}
}

func testPatterns(fx *fixture) {
	root := fx.root()
	root.createUser("runner")
	root.exec("GRANT ALL ON `test\\_%`.* TO runner", "GRANT SELECT ON test_template.* TO runner")
	root.createFilled("test_template", "")
	root.createFilled("testing", "")

	runner := fx.connect(1, "runner", "")
	runner.createFilled("test_1", "KEYSPACE app")
	fx.connect(0, "runner", "test_1").wantFilled("test_1")
	runner.want("SHOW DATABASES LIKE 'test%'", "test_1;test_template")
	runner.wantError("CREATE DATABASE testx1", errno.DatabaseAccessDenied)
	runner.wantError("DROP DATABASE testing", errno.DatabaseAccessDenied)
	// As on a server, a grant on the name replaces that on the pattern.
	runner.wantFilled("test_template")
	runner.wantError("DELETE FROM test_template.t", errno.TableAccessDenied)
	runner.wantError("DROP DATABASE test_template", errno.DatabaseAccessDenied)

	runner.exec("DROP DATABASE test_1")
	runner.createFilled("test_1", "")
	root.exec("REVOKE ALL ON `test\\_%`.* FROM runner")
	runner.wantError("USE test_1", errno.DatabaseAccessDenied)
}

// testIsolation uses dynamic SQL, which only the server can check.
func testIsolation(fx *fixture) {
	root := fx.root()
	for user, object := range map[string]string{"tenant": "a_b", "broad": "`%`"} {
		root.createUser(user)
		root.exec("GRANT ALL ON " + object + ".* TO " + user)
	}
	root.createFilled("axb", "")
	tenant := fx.connect(1, "tenant", "")
	tenant.createFilled("a_b", "")
	// On MariaDB, the gateway would run and check the dynamic SQL of an account that has ALTER.
	root.exec("REVOKE ALTER ON a_b.* FROM tenant")
	tenant = fx.connect(1, "tenant", "")
	// The tenant could not create a procedure that executes any text.
	root.exec("CREATE PROCEDURE a_b.run(statement TEXT) SQL SECURITY INVOKER " +
		"BEGIN SET @statement = statement; PREPARE s FROM @statement; EXECUTE s; END")
	read := func(table string) string { return "CALL a_b.run(" + value.String("SELECT 1 FROM "+table) + ")" }

	broad := fx.connect(0, "broad", "a_b")
	tenant.exec("USE a_b", read("a_b.t"))
	tenant.wantError(read("axb.t"), errno.TableAccessDenied)
	broad.exec(read("axb.t"))
	for _, s := range []session{tenant, broad} {
		s.wantError(read("_pelorus.meta"), errno.TableAccessDenied)
		s.wantError(read("mysql.db"), errno.TableAccessDenied)
	}
}
