package external

import (
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
)

const defaultPort = 3306

// ParseURL parses mysql://USER@HOST[:PORT][/DATABASE,...][?ssl-mode=MODE]. The modes are those of
// the mysql client. The default is VERIFY_IDENTITY, except that it is PREFERRED for a loopback
// address unless hasCA is true. The result has no password, and no error repeats the text, which
// may have one.
func ParseURL(text string, hasCA bool) (server *topov1.ExternalServer, databases []string, _ error) {
	const form = "mysql://USER@HOST:PORT/DATABASE"
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "mysql" && u.Scheme != "mariadb" {
		return nil, nil, errors.New("the source must have the form " + form)
	}
	if _, hasPassword := u.User.Password(); hasPassword {
		return nil, nil, errors.New("a password in the URL would be visible to other users; pass --password-file")
	}
	if u.User.Username() == "" || u.Hostname() == "" {
		return nil, nil, errors.New("the source needs a user and a host, as in " + form)
	}
	port := uint64(defaultPort)
	if u.Port() != "" {
		if port, err = strconv.ParseUint(u.Port(), 10, 16); err != nil || port == 0 {
			return nil, nil, errors.New("the source's port must be between 1 and 65535")
		}
	}
	mode, err := parseMode(u, hasCA)
	if err != nil {
		return nil, nil, err
	}
	if list := strings.TrimPrefix(u.Path, "/"); list != "" {
		databases = strings.Split(list, ",")
	}
	for i, name := range databases {
		if name == "" || slices.Contains(databases[:i], name) {
			return nil, nil, fmt.Errorf("the source's list of databases has an empty or repeated name %q", name)
		}
	}
	return &topov1.ExternalServer{
		Host: new(u.Hostname()), Port: new(uint32(port)), User: new(u.User.Username()), Tls: &mode,
	}, databases, nil
}

func parseMode(u *url.URL, hasCA bool) (topov1.ExternalTls, error) {
	options, err := url.ParseQuery(u.RawQuery)
	name := strings.ToUpper(strings.ReplaceAll(options.Get("ssl-mode"), "-", "_"))
	options.Del("ssl-mode")
	if err != nil || len(options) > 0 {
		return 0, errors.New("the only option of the source's URL is ssl-mode")
	}
	address, _ := netip.ParseAddr(u.Hostname()) // a name gives the zero value
	isLocal := address.IsLoopback() || u.Hostname() == "localhost"
	switch {
	case name == "" && isLocal && !hasCA:
		return topov1.ExternalTls_EXTERNAL_TLS_PREFERRED, nil
	case name == "":
		return topov1.ExternalTls_EXTERNAL_TLS_VERIFY_IDENTITY, nil
	}
	mode := topov1.ExternalTls(topov1.ExternalTls_value["EXTERNAL_TLS_"+name])
	switch mode {
	case topov1.ExternalTls_EXTERNAL_TLS_UNSPECIFIED:
		return 0, errors.New("ssl-mode must be VERIFY_IDENTITY, VERIFY_CA, REQUIRED, PREFERRED or DISABLED")
	case topov1.ExternalTls_EXTERNAL_TLS_VERIFY_IDENTITY:
		return mode, nil
	case topov1.ExternalTls_EXTERNAL_TLS_VERIFY_CA:
		if !hasCA { // anyone can get a certificate from a public CA
			return 0, errors.New("ssl-mode VERIFY_CA needs --source-ca")
		}
		return mode, nil
	}
	if hasCA {
		return 0, fmt.Errorf("ssl-mode %s verifies no certificate, so it would ignore --source-ca", name)
	}
	return mode, nil
}
