package ddl

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// OtherEnginesSQL is the FROM and WHERE clause of a query for the tables of applications that do
// not use InnoDB. See docs/design/storage-engines.md.
const OtherEnginesSQL = " FROM information_schema.TABLES WHERE ENGINE <> 'InnoDB' AND " +
	"TABLE_TYPE IN ('BASE TABLE', 'SYSTEM VERSIONED', 'SEQUENCE') AND " +
	"TABLE_SCHEMA NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema', '_pelorus')"

// OnlyStoresRows reports whether a table of the named engine gives the same results with InnoDB.
func OnlyStoresRows(engine string) bool {
	return slices.Contains([]string{"MYISAM", "ARIA", "MARIA", "MEMORY", "HEAP", "CSV", "ARCHIVE"},
		strings.ToUpper(engine))
}

// Substitution is a statement in which InnoDB has replaced another storage engine.
type Substitution struct {
	SQL []byte
	// Warning tells the client about it.
	Warning error
}

// WithInnoDB replaces the storage engines that x, the tree of sql, names. It returns nil if x names
// only InnoDB. It refuses an engine that does more than store rows, such as MERGE or BLACKHOLE,
// because an InnoDB table would give other results.
//
// On MariaDB it also replaces the engines in the body of stored code. The server enforces InnoDB
// even for temporary tables there, and code that was created under NO_ENGINE_SUBSTITUTION, as that
// of a dump usually was, would fail when it is called.
func WithInnoDB(sql []byte, x *parse.DDLStmt, mode parse.Mode) (*Substitution, error) {
	if x.Stored != nil && mode.MariaDB {
		return bodyWithInnoDB(sql, x.Stored.Body, mode)
	}
	options := slices.Concat(x.TableOptions(), x.Options)
	for _, partition := range x.Partitions() {
		options = append(options, partition.Options...)
	}
	var edits parse.Edits
	replaced := ""
	for _, o := range options {
		if o.Name != "ENGINE" {
			continue
		}
		switch engine := strings.ToUpper(o.Value); {
		case engine == "INNODB", engine == "INNOBASE":
		case OnlyStoresRows(engine):
			edits.Replace(o.ValueSpan, "InnoDB")
			replaced = o.Value
		default:
			return nil, errcode.New(errcode.Unsupported, "storage engine "+o.Value, "use ENGINE=InnoDB")
		}
	}
	if replaced == "" {
		return nil, nil
	}
	// Dumps of MyISAM and Aria tables have these formats, which InnoDB refuses.
	for _, o := range options {
		isForeignFormat := strings.EqualFold(o.Value, "FIXED") || strings.EqualFold(o.Value, "PAGE")
		if o.Name == "ROW_FORMAT" && isForeignFormat {
			edits.Replace(o.ValueSpan, "DYNAMIC")
		}
	}
	return &Substitution{
		SQL:     edits.Apply(nil, sql),
		Warning: errcode.New(errcode.Unsupported, "storage engine "+replaced, "InnoDB is used instead"),
	}, nil
}

// bodyWithInnoDB is WithInnoDB for the statements on tables in the body of stored code. It leaves
// those alone that it cannot parse.
func bodyWithInnoDB(sql []byte, body parse.Span, mode parse.Mode) (*Substitution, error) {
	var edits parse.Edits
	var warning error
	for rest := parse.Lexemes(sql, mode).Within(body); !rest.Empty(); {
		if !rest.Is("CREATE", "ALTER") {
			rest.Next()
			continue
		}
		tokens := rest.Until(";")
		span := parse.Span{Start: tokens[0].Start, End: tokens[len(tokens)-1].End}
		statement := sql[span.Start:span.End]
		tree, err := parse.Parse(statement, mode)
		x := Of(tree)
		if err != nil || x == nil || x.Stored != nil {
			continue
		}
		inner, err := WithInnoDB(statement, x, mode)
		if err != nil {
			return nil, err
		}
		if inner != nil {
			edits.Replace(span, string(inner.SQL))
			warning = inner.Warning
		}
	}
	if warning == nil {
		return nil, nil
	}
	return &Substitution{SQL: edits.Apply(nil, sql), Warning: warning}, nil
}
