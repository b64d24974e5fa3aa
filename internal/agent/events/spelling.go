package events

import (
	"context"
	"encoding/binary"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// spelling is one way to write the name of an event. Servers ignore both case and accents in it.
type spelling struct {
	name
	// weights is the event's name with each character replaced by its weight in utf8mb3_general_ci.
	weights string
}

func (s spelling) isSameEvent(other spelling) bool {
	return s.database == other.database && s.weights == other.weights
}

// nameReader converts the names in logged statements. It asks the server unless they are ASCII.
type nameReader struct {
	conn *dba.Conn
	// charsets has the names of character sets by collation ID. It lacks the UCA 14 collations of
	// MariaDB, which a client can use only with UTF-8.
	charsets map[string]string
}

func newNameReader(ctx context.Context, c *dba.Conn) (nameReader, error) {
	res, err := c.Query(ctx, "SELECT ID, CHARACTER_SET_NAME FROM information_schema.COLLATIONS"+
		" WHERE ID IS NOT NULL", dba.MaxRows)
	if err != nil {
		return nameReader{}, fmt.Errorf("list collations: %w", err)
	}
	return nameReader{c, res.Pairs()}, nil
}

// read converts a name that a statement has in the given character set. defaultDatabase is UTF-8.
func (r nameReader) read(ctx context.Context, n parse.TableName, charset, defaultDatabase string) (spelling, error) {
	database := defaultDatabase
	if n.Schema.Name != "" {
		var err error
		if database, err = r.decode(ctx, n.Schema.Name, charset); err != nil {
			return spelling{}, err
		}
	}
	event, err := r.decode(ctx, n.Name.Name, charset)
	if err != nil {
		return spelling{}, err
	}
	return r.spell(ctx, newName(database, event))
}

// decode converts text from a character set to UTF-8.
func (r nameReader) decode(ctx context.Context, text, charset string) (string, error) {
	if isASCII(text) {
		return text, nil
	}
	res, err := r.conn.Query(ctx, fmt.Sprintf("SELECT CONVERT(CONVERT(x'%x' USING %s) USING utf8mb4)",
		text, value.String(charset)), 1)
	if err != nil {
		return "", fmt.Errorf("convert the name %q from %s: %w", text, charset, err)
	}
	return res.Text(0, 0), nil
}

func (r nameReader) spell(ctx context.Context, n name) (spelling, error) {
	if isASCII(n.event) {
		return spelling{n, strings.ToUpper(n.event)}, nil
	}
	res, err := r.conn.Query(ctx,
		"SELECT WEIGHT_STRING(CONVERT("+value.String(n.event)+" USING utf8mb3) COLLATE utf8mb3_general_ci)", 1)
	if err != nil {
		return spelling{}, fmt.Errorf("read the weights of the name %q: %w", n.event, err)
	}
	// Each weight is the code point of an unaccented capital, in two bytes.
	var weights []rune
	for rest := []byte(res.Text(0, 0)); len(rest) >= 2; rest = rest[2:] {
		weights = append(weights, rune(binary.BigEndian.Uint16(rest)))
	}
	return spelling{n, string(weights)}, nil
}

func isASCII(text string) bool {
	return !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf })
}
