package cli

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v4"
)

const maxConfigBytes = 1 << 20

// fromConfigFile reads from the file of --config every flag that is still unset.
func fromConfigFile(cmd *cobra.Command) error {
	flag := cmd.Flags().Lookup("config")
	if !flag.Changed {
		return nil
	}
	f, err := os.Open(flag.Value.String())
	if err != nil {
		return usagef("read the configuration: %v", err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, maxConfigBytes+1))
	if err == nil {
		err = applyConfig(cmd.LocalFlags(), text)
	}
	if err != nil {
		return usagef("%s: %v; see `%s --help`", f.Name(), err, cmd.CommandPath())
	}
	return nil
}

// applyConfig sets flags from a YAML mapping of flag names to values. A scalar is taken as written,
// so a shard named -08 does not become a number.
func applyConfig(flags *pflag.FlagSet, text []byte) error {
	if len(text) > maxConfigBytes {
		return fmt.Errorf("the file is longer than %d bytes", maxConfigBytes)
	}
	var doc yaml.Node
	dec := yaml.NewDecoder(bytes.NewReader(text))
	if err := dec.Decode(&doc); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if len(doc.Content) != 1 || doc.Content[0].Kind != yaml.MappingNode ||
		!errors.Is(dec.Decode(new(yaml.Node)), io.EOF) {
		return errors.New("expected one YAML document with lines of the form `flag-name: value`")
	}
	seen := map[string]bool{}
	for pairs := doc.Content[0].Content; len(pairs) >= 2; pairs = pairs[2:] {
		key, line := pairs[0].Value, pairs[0].Line
		flag := flags.Lookup(key)
		commandLineOnly := key == "config" || key == "help"
		switch {
		case flag == nil || flag.Hidden || commandLineOnly:
			return fmt.Errorf("line %d: unknown key %q", line, key)
		case seen[key]:
			return fmt.Errorf("line %d: key %q is repeated", line, key)
		}
		seen[key] = true
		if err := setFromYAML(flag, pairs[1]); err != nil {
			return fmt.Errorf("line %d: %s: %w", line, key, err)
		}
	}
	return nil
}

func setFromYAML(flag *pflag.Flag, node *yaml.Node) error {
	items := []*yaml.Node{node}
	list, isList := flag.Value.(pflag.SliceValue)
	if isList = isList && node.Kind == yaml.SequenceNode; isList {
		items = node.Content
	}
	var values []string
	for _, item := range items {
		if item.Kind == yaml.AliasNode {
			item = item.Alias
		}
		if item.Kind != yaml.ScalarNode || item.Tag == "!!null" {
			return fmt.Errorf("expected a value of type %s", flag.Value.Type())
		}
		values = append(values, item.Value)
	}
	if flag.Changed {
		return nil
	}
	flag.Changed = true
	if isList {
		return list.Replace(values)
	}
	return flag.Value.Set(values[0])
}

// checkFileModes warns of secrets that every user of the host can read. It returns an error if
// every user can change a file that controls the role.
func checkFileModes(flags *pflag.FlagSet, log *slog.Logger) error {
	for _, file := range []struct {
		flag   string
		secret bool
	}{
		{"credentials", true}, {"token-file", true}, {"etcd-password-file", true}, {"etcd-key", true},
		{"tls-key", true}, {"backup-key-file", true}, {"access-file", false}, {"config", false}, {"hooks", false},
	} {
		path, _ := flags.GetString(file.flag) // not every role has the flag
		switch info, err := os.Stat(path); {
		case err != nil || !info.Mode().IsRegular(): // the role reports a file that it cannot read
		case info.Mode()&0o002 != 0:
			return usagef("--%s: every user of this host can change the file; run: chmod o= %s", file.flag, path)
		case info.Mode()&0o004 != 0 && file.secret:
			log.Warn("every user of this host can read a secret file; run chmod o= on it and replace the secret",
				"flag", file.flag, "path", path)
		}
	}
	return nil
}
