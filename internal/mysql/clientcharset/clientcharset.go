// Package clientcharset lists the character sets in which Pelorus reads a statement as a server
// does.
package clientcharset

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
)

// Check validates a client character set, given as a name or SQL literal; "" is the
// default. It rejects character sets in which a multibyte character can contain a quote or
// backslash byte, because the gateway and the server would disagree on where a string ends. It
// rejects armscii8 because its byte 0xff converts to a quote. It also rejects anything that is not
// a known name, because servers accept numbers and other spellings of the unsafe names.
func Check(charset string) error {
	switch name := strings.ToLower(strings.Trim(charset, "'\"")); name {
	case "", "default", "utf8mb4", "utf8mb3", "utf8", "binary", "ascii", "latin1", "latin2", "latin5", "latin7",
		"cp1250", "cp1251", "cp1256", "cp1257", "cp850", "cp852", "cp866",
		"dec8", "geostd8", "greek", "hebrew", "hp8", "keybcs2", "koi8r", "koi8u", "macce", "macroman",
		"tis620", "eucjpms", "euckr", "gb2312", "ujis":
		return nil
	case "armscii8", "big5", "cp932", "gb18030", "gbk", "sjis", "swe7", "ucs2", "utf16", "utf16le", "utf32":
		return wire.Errorf(errno.WrongVariableValue,
			"Variable 'character_set_client' can't be set to the value of '%s': "+
				"the gateway cannot parse this character set safely; use utf8mb4 or a single-byte character set", name)
	default:
		return wire.Errorf(errno.UnknownCharset, "Unknown character set: '%.64s'", name)
	}
}
