package support

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
)

// Package rowdata keeps row values out of messages, and Pelorus logs none of its own secrets. These
// patterns are for what users write: server options, URLs and the literals of DDL. The first group
// of each is the part that stays.
var (
	secretOption = regexp.MustCompile(
		`(?i)((?:(?:password|passwd|pwd|secret|token|sst.auth|filekey)[\w-]*|init.(?:connect|slave|replica)) *= *).+`)
	urlUser = regexp.MustCompile(`(://)[^\s/]+@`)
	// A quote directly after a word is an apostrophe, unless the word is a literal's prefix or a
	// keyword. A length limit may have cut off the closing quote.
	singleQuoted = regexp.MustCompile(`(?s)(^|\W|\b(?:_\w+|[xbnXBN]|DEFAULT|COMMENT))'(?:\\.|''|[^'])*'?`)
	anyQuoted    = regexp.MustCompile("(?s)`[^`]*`" + `|'(?:\\.|''|[^'])*'?|"(?:\\.|""|[^"])*"?`)
	// Agents log the definitions of stored code before they replace them.
	sqlAttribute = regexp.MustCompile(`( sql=|"sql":).+`)
	// The stack trace of a panic has the arguments of functions.
	frameArguments = regexp.MustCompile(`(\w\()\{*0x[0-9a-fx{}?,._ ]*\)`)
)

// These describe a server's error log.
var (
	serverEntry = regexp.MustCompile(`^(\d{4}-\d\d-\d\d|\d{6})[T ]+\d+:\d\d:\d\d`)
	serverFrame = regexp.MustCompile(`^/\S+\(.*\+0x[0-9a-f]+\) ?\[0x[0-9a-f]+\]$`)
	// serverQuote matches where an entry can begin to quote a row, a statement or the message of a
	// SIGNAL.
	serverQuote = regexp.MustCompile(`(?i)\B'|"|\b[xbn]'|\b(slave|replica)( sql)?( for channel|:| ')|event scheduler:|` +
		`\b(query|statement|tuple|record|hex|password|value|entry)\b`)
	serverErrno = regexp.MustCompile(`(?i)error[_ ]code: (MY-\d{6}|\d{4})$`)
)

func redactSecrets(text string) string {
	// A reader with the app password could open a sealed value.
	text = rowdata.Strip(text)
	text = secretOption.ReplaceAllString(text, "${1}"+rowdata.Hidden)
	return urlUser.ReplaceAllString(text, "${1}"+rowdata.Hidden+"@")
}

// Redact hides the sealed values, secret options, URL credentials and single-quoted strings in a
// message.
func Redact(text string) string {
	if strings.Contains(text, "'") {
		text = singleQuoted.ReplaceAllString(text, "${1}'"+rowdata.Hidden+"'")
	}
	return redactSecrets(text)
}

func redactSQL(sql string) string {
	return anyQuoted.ReplaceAllStringFunc(sql, func(quoted string) string {
		if quoted[0] == '`' {
			return quoted
		}
		return "'" + rowdata.Hidden + "'"
	})
}

// RedactLog redacts the log of a Pelorus process.
func RedactLog(text string) string {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if strings.Contains(line, "sql") {
			line = sqlAttribute.ReplaceAllString(line, "${1}"+rowdata.Hidden)
		}
		if strings.Contains(line, "0x") {
			line = frameArguments.ReplaceAllString(line, "${1}...)")
		}
		lines[i] = Redact(line)
	}
	return strings.Join(lines, "\n")
}

// RedactServerLog redacts a server's error log. A server does not escape the values that it logs,
// so nothing marks their end. Only stack frames, the start of each entry and its error number stay.
func RedactServerLog(text string) string {
	var out strings.Builder
	omitting := false
	for line := range strings.Lines(text) {
		line = strings.TrimSuffix(line, "\n")
		if !serverEntry.MatchString(line) && !serverFrame.MatchString(line) {
			if !omitting {
				out.WriteString(rowdata.Hidden + "\n")
			}
			omitting = true
			continue
		}
		omitting = false
		if at := serverQuote.FindStringIndex(line); at != nil {
			line = strings.TrimSpace(line[:at[1]] + " " + rowdata.Hidden + " " + serverErrno.FindString(line))
		}
		out.WriteString(redactSecrets(line) + "\n")
	}
	return out.String()
}

// RedactMessage returns an API response as indented JSON, with its strings redacted and without its
// fields of type bytes, which hold keys, statements and hashes. The sealed values of m must not
// have been opened. It does not modify m, and fails if m contains an Any of an unknown type.
func RedactMessage(m proto.Message) (string, error) {
	m = proto.Clone(m)
	if err := protorange.Range(m.ProtoReflect(), clearBytes); err != nil {
		return "", fmt.Errorf("redact the response: %w", err)
	}
	encoded, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(m)
	if err != nil {
		return "", fmt.Errorf("encode the response: %w", err)
	}
	var tree any
	if err := json.Unmarshal(encoded, &tree); err != nil {
		return "", fmt.Errorf("decode the response: %w", err)
	}
	return indented(redactField("", tree))
}

func clearBytes(path protopath.Values) error {
	m, isMessage := path.Index(-1).Value.Interface().(protoreflect.Message)
	// The bytes of an Any are a message, which protorange visits next.
	if !isMessage || m.Descriptor().FullName() == "google.protobuf.Any" {
		return nil
	}
	for field := range m.Range {
		mapsToBytes := field.IsMap() && field.MapValue().Kind() == protoreflect.BytesKind
		if mapsToBytes || field.Kind() == protoreflect.BytesKind {
			m.Clear(field)
		}
	}
	return nil
}

// redactField redacts the decoded JSON value of the named field.
func redactField(name string, value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key, item := range v {
			v[key] = redactField(key, item)
		}
	case []any:
		for i, item := range v {
			v[i] = redactField(name, item)
		}
	case string:
		switch name {
		case "error_log_tail":
			return RedactServerLog(v)
		case "sql", "statements", "query", "create_statement", "title", "changes":
			return redactSQL(v)
		case "document": // the quotes of the cluster file are YAML's
			return redactSecrets(v)
		}
		return Redact(v)
	}
	return value
}

func indented(value any) (string, error) {
	var text strings.Builder
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	err := encoder.Encode(value)
	return text.String(), err
}
