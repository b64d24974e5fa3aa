package dump_test

// column is a column definition with SQL expressions for its test values.
type column struct {
	def    string
	values []string
	// flavor is the flavor that supports the type. Empty means both.
	flavor string
	// define is true if the text form needs the column definition even with full row metadata.
	define bool
	// literalOnly is true if the test supplies no column definition, so only the literal can be
	// checked and not the text form.
	literalOnly bool
	// sameFlavorOnly is true if the stored text matches only on a server of the same flavor.
	sameFlavorOnly bool
	// encoded is true if only the row metadata provides the ENUM or SET names in the correct
	// character set.
	encoded bool
}

const (
	onlyMySQL   = "mysql"
	onlyMariaDB = "mariadb"
)

var strings8 = []string{"''", "'a'", "'  a  '", `'it''s \\ "x" \0\n\Z%_ */ /* --'`, "'äöü'", "'ÿ'", "'0'", "'NULL'"}

var columns = []column{
	{def: "TINYINT", values: []string{"-128", "127", "0", "-1"}},
	{def: "TINYINT UNSIGNED", values: []string{"255", "128", "0"}},
	{def: "SMALLINT", values: []string{"-32768", "32767"}},
	{def: "SMALLINT UNSIGNED", values: []string{"65535"}},
	{def: "MEDIUMINT", values: []string{"-8388608", "8388607", "-1"}},
	{def: "MEDIUMINT UNSIGNED", values: []string{"16777215"}},
	{def: "INT", values: []string{"-2147483648", "2147483647", "-1"}},
	{def: "INT UNSIGNED", values: []string{"4294967295"}},
	{def: "INT(7) UNSIGNED ZEROFILL", values: []string{"42", "123456789"}, define: true},
	{def: "BIGINT", values: []string{"-9223372036854775808", "9223372036854775807", "-1"}},
	{def: "BIGINT UNSIGNED", values: []string{"18446744073709551615", "9223372036854775808"}},
	{
		def: "FLOAT", values: []string{
			"0", "-0e0", "1.5", "0.1", "3.40282346e38", "1.17549435e-38", "1e-45", "16777217", "1234567",
			"0.000012345678", "-1e20", "999999.5",
		},
	},
	{def: "FLOAT(9,3)", values: []string{"123.4567", "-0.001", "1"}, define: true},
	{
		def: "DOUBLE", values: []string{
			"0", "-0e0", "0.1", "1e15", "1e16", "123456789012345678", "1.7976931348623157e308",
			"2.2250738585072014e-308", "5e-324", "1e-5", "0.3333333333333333",
		},
	},
	{def: "DOUBLE(12,4)", values: []string{"99.99999", "1", "-0.5"}, define: true},
	{
		def: "DECIMAL(65,30)", values: []string{
			"99999999999999999999999999999999999.999999999999999999999999999999", "-0.000000000000000000000000000001",
			"0", "-1.5", "10000000000",
		},
	},
	{def: "DECIMAL(65,0)", values: []string{"-99999999999999999999999999999999999999999999999999999999999999999", "7"}},
	{def: "DECIMAL(9,9)", values: []string{"0.123456789", "-0.000000001"}},
	{def: "DECIMAL(10,2)", values: []string{"12345678.9", "-0.5", "0"}},
	{def: "DECIMAL(18,9) UNSIGNED", values: []string{"123456789.123456789"}},
	{def: "DECIMAL(8,2) ZEROFILL", values: []string{"1.5"}, define: true},
	{def: "BIT(1)", values: []string{"b'0'", "b'1'"}},
	{def: "BIT(17)", values: []string{"b'10000000000000001'", "b'101'", "b'0'"}},
	{def: "BIT(64)", values: []string{"18446744073709551615", "1"}},
	{def: "YEAR", values: []string{"2024", "1901", "2155", "0"}},
	{
		def: "DATE", values: []string{
			"'2024-02-29'", "'0000-00-00'", "'9999-12-31'", "'1000-01-01'", "'2024-00-00'", "'2024-05-00'",
		},
	},
	{def: "TIME", values: []string{"'-838:59:59'", "'838:59:59'", "'00:00:00'", "'-00:00:01'"}},
	{def: "TIME(1)", values: []string{"'-00:00:00.1'", "'01:02:03.9'", "'-12:34:56.7'"}},
	{def: "TIME(2)", values: []string{"'-00:00:00.01'", "'-1:0:0'"}},
	{def: "TIME(3)", values: []string{"'-00:00:00.001'", "'-99:59:59.999'"}},
	{def: "TIME(6)", values: []string{"'-838:59:59.000000'", "'-00:00:00.000001'", "'100:00:00.123456'"}},
	{
		def: "DATETIME", values: []string{
			"'2024-02-29 23:59:59'", "'0000-00-00 00:00:00'", "'9999-12-31 23:59:59'", "'1000-01-01'",
		},
	},
	{def: "DATETIME(1)", values: []string{"'2024-02-29 23:59:59.9'"}},
	{def: "DATETIME(4)", values: []string{"'2024-02-29 23:59:59.0123'"}},
	{
		def: "DATETIME(6)", values: []string{
			"'2024-02-29 23:59:59.000001'", "'0000-00-00 00:00:00'", "'9999-12-31 23:59:59.999999'",
		},
	},
	{
		def: "TIMESTAMP NULL", values: []string{
			"'1970-01-01 00:00:01'", "'2038-01-19 03:14:07'", "'0000-00-00 00:00:00'", "'2000-02-29 12:00:00'",
			"'2000-03-01 00:00:00'", "'2023-12-31 23:59:59'",
		},
	},
	{def: "TIMESTAMP(3) NULL", values: []string{"'2024-02-29 01:02:03.456'", "'0000-00-00 00:00:00'"}},
	{def: "TIMESTAMP(6) NULL", values: []string{"'2024-12-31 01:02:03.456789'"}},
	{def: "CHAR(10) CHARACTER SET latin1", values: strings8[:3]},
	{def: "CHAR(255) CHARACTER SET utf8mb4", values: append([]string{"'😀'", "REPEAT('😀', 255)"}, strings8...)},
	{def: "CHAR(0)", values: []string{"''"}},
	{def: "BINARY(5)", values: []string{"x'0000000000'", "x'0100'", "x'6120202020'", "''"}},
	{def: "BINARY(255)", values: []string{"x'ff00'"}},
	{def: "VARCHAR(50) CHARACTER SET utf8mb4", values: strings8},
	{
		def:    "VARCHAR(300) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
		values: append([]string{"REPEAT('é', 300)"}, strings8...),
	},
	{def: "VARCHAR(50) CHARACTER SET utf8mb3", values: append([]string{"'€'"}, strings8...)},
	{def: "VARCHAR(50) CHARACTER SET latin1", values: append([]string{"'€'", "_latin1 x'818d8f909d'"}, strings8...)},
	{def: "VARCHAR(50) CHARACTER SET ucs2", values: append([]string{"'語'", "_ucs2 x'0027005c'"}, strings8...)},
	{def: "VARCHAR(50) CHARACTER SET utf16", values: append([]string{"'😀'"}, strings8...)},
	{def: "VARCHAR(50) CHARACTER SET utf16le", values: append([]string{"'😀'"}, strings8...)},
	{def: "VARCHAR(50) CHARACTER SET utf32", values: append([]string{"'😀'"}, strings8...)},
	{def: "CHAR(10) CHARACTER SET ucs2", values: []string{"'a b '", "'語'"}},
	{def: "VARCHAR(50) CHARACTER SET sjis", values: []string{"'表'", "_sjis x'955c'", `'a\\b'`}},
	{def: "VARCHAR(50) CHARACTER SET gbk", values: []string{"_gbk x'bf5c'", "'語'"}},
	{def: "VARCHAR(50) CHARACTER SET big5", values: []string{"_big5 x'a55c'"}},
	{def: "VARCHAR(50) CHARACTER SET gb18030", values: []string{"'語😀'"}, flavor: onlyMySQL},
	{def: "VARCHAR(50) CHARACTER SET koi8r", values: []string{"'Привет'"}},
	{def: "VARCHAR(50) CHARACTER SET swe7", values: []string{"'[]'", "_swe7 x'5b5c5d'"}},
	{def: "VARCHAR(50) CHARACTER SET ascii", values: strings8[:4]},
	{def: "VARBINARY(50)", values: []string{"x'00'", "x'00ff275c0a2a2f'", "''", "'a '"}},
	{def: "VARBINARY(400)", values: []string{"REPEAT(x'fe', 400)"}},
	{def: "TINYBLOB", values: []string{"x'00ff'", "''"}},
	{def: "BLOB", values: []string{"REPEAT(x'00ff', 30000)"}},
	{def: "MEDIUMBLOB", values: []string{"x'00ff'"}},
	{def: "LONGBLOB", values: []string{"x'00ff'"}},
	{def: "TINYTEXT", values: strings8},
	{def: "TEXT CHARACTER SET latin1", values: strings8},
	{def: "MEDIUMTEXT", values: []string{"REPEAT('xä', 40000)"}},
	{def: "LONGTEXT CHARACTER SET ucs2", values: strings8},
	{
		def:    "ENUM('', 'a', 'it''s', 'b\\\\c', 'ä', 'x y')",
		values: []string{"''", "'a'", "'it''s'", "4", "'ä'", "6", "0", "'wrong'"},
	},
	{def: "ENUM('ä', '語') CHARACTER SET ucs2", values: []string{"1", "2"}, encoded: true},
	{def: "ENUM('ä', 'ö') CHARACTER SET latin1", values: []string{"1", "2"}, encoded: true},
	{def: "SET('a', 'b c', 'ä', 'd')", values: []string{"'a'", "'a,d'", "''", "15", "'b c,ä'"}},
	{def: "SET('a', 'b') CHARACTER SET utf16", values: []string{"3"}, encoded: true},
	{def: "SET(" + setNames(64) + ")", values: []string{"18446744073709551615", "1", "9223372036854775808"}},
	{
		def: "GEOMETRY", values: []string{
			"ST_GeomFromText('POINT(1 2)')", "ST_GeomFromText('POLYGON((0 0,0 3,3 3,0 0))', 4326)",
			"ST_GeomFromText('GEOMETRYCOLLECTION(POINT(1 1),LINESTRING(0 0,1 1))')",
		},
	},
	{def: "POINT", values: []string{"ST_GeomFromText('POINT(-1.5 2e10)')"}},
	{def: "INT GENERATED ALWAYS AS (id * 2) STORED", values: []string{"DEFAULT"}, sameFlavorOnly: true},
	{def: "INT GENERATED ALWAYS AS (id * 2) VIRTUAL", values: []string{"DEFAULT"}, sameFlavorOnly: true},
	{def: "VARCHAR(10) INVISIBLE", values: []string{"'x'"}, sameFlavorOnly: true},
	{
		def: "JSON", values: []string{
			`'{"a": 1, "b": [1, 2.5, "x", null, true, false, {}], "ä": "ö😀"}'`, `'[]'`, `'"it''s"'`, `'{"": ""}'`,
			`'[-1, 65535, 65536, -40000, 3000000000, -3000000000]'`,
		},
		sameFlavorOnly: true,
	},
	{def: "JSON", values: []string{
		`'null'`, `'1.0'`, `'[1e0, 1e100, 1e-7, 0.1, 123456789012345678901234567890, 1e15, 1e16, 100000.0]'`,
		`'[18446744073709551615, 9223372036854775807, -9223372036854775808]'`,
		`'"\\u0001\\b\\t\\n\\f\\r\\"\\\\/\\u007f"'`,
		`CONCAT('{"k": "', REPEAT('x', 70000), '", "l": [1, 70000, 5000000000]}')`,
		`CONCAT('["', REPEAT('y', 200), '"]')`,
		`JSON_OBJECT('d', CAST('2024-02-29' AS DATE), 't', CAST('-12:34:56.789' AS TIME(3)), 'dt', CAST('2024-02-29 01:02:03.000004' AS DATETIME(6)))`,
		`JSON_ARRAY(CAST(1.50 AS DECIMAL(10,2)), 1.5, -0.001, CAST(5 AS UNSIGNED), 5, CAST(70000 AS UNSIGNED), '*/ it''s /*', 'ä', true, null, 1.5e0, JSON_OBJECT('*/', JSON_ARRAY()))`,
		`CAST(CAST(99999999999999999999.123 AS DECIMAL(30,3)) AS JSON)`, `CAST(CAST('2024-02-29' AS DATE) AS JSON)`,
		`JSON_ARRAY(x'00ff', REPEAT(x'00ff', 100), REPEAT(x'01', 57), REPEAT(x'01', 114), 5., -7.0)`,
		`(SELECT JSON_ARRAY(b, bits, CAST('2024-01-01 00:00:00' AS DATETIME)) FROM bytes)`,
	}, flavor: onlyMySQL},
	{def: "VECTOR(3)", values: []string{"STRING_TO_VECTOR('[1,2,-3.5]')"}, flavor: onlyMySQL},
	{def: "JSON", values: []string{`'{"b":1,  "a": [1]}'`, `'[]'`}, flavor: onlyMariaDB},
	{
		def: "UUID", values: []string{
			"'123e4567-e89b-12d3-a456-426614174000'", "'00000000-0000-0000-0000-000000000000'",
			"'f47ac10b-58cc-4372-a567-0e02b2c3d479'",
			"'017f22e2-79b0-7cc3-98c4-dc0c0c07398f'", "'ffffffff-ffff-ffff-ffff-ffffffffffff'",
			"'123e4567-e89b-12d3-0456-426614174000'", "'123e4567-e89b-62d3-a456-426614174000'",
		},
		flavor: onlyMariaDB, define: true,
	},
	{
		def: "INET6", values: []string{
			"'::'", "'::1'", "'2001:db8::ff00:42:8329'", "'::ffff:192.0.2.1'", "'::192.0.2.1'", "'1:0:0:2::'",
			"'fe80::1:0:0'", "'1:2:3:4:5:6:7:8'", "'1:0:3:4:5:6:7:8'",
			"'::2:3'",
		}, flavor: onlyMariaDB, define: true,
	},
	{def: "INET4", values: []string{"'0.0.0.0'", "'192.0.2.1'", "'10.0.0.0'"}, flavor: onlyMariaDB, define: true},
	{
		def: "UUID", values: []string{
			"'123e4567-e89b-12d3-a456-426614174000'", "'00000000-0000-0000-0000-000000000000'",
		}, flavor: onlyMariaDB, literalOnly: true,
	},
	{def: "INET6", values: []string{"'::'", "'2001:db8::'"}, flavor: onlyMariaDB, literalOnly: true},
	{
		def: "VARCHAR(1000) COMPRESSED", values: []string{"REPEAT('abc', 300)", "'x'", "''", "'it''s'"},
		flavor: onlyMariaDB,
	},
	{def: "BLOB COMPRESSED", values: []string{"REPEAT('abc', 3000)", "x'00'", "''"}, flavor: onlyMariaDB},
	{def: "TEXT COMPRESSED CHARACTER SET utf8mb4", values: []string{"REPEAT('äbc', 3000)", "'ä'"}, flavor: onlyMariaDB},
}
