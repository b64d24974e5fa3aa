package spec

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
)

// The operator is a module of its own, which takes minutes to compile. The test in this file reads
// its files instead, so that the gate notices a key that the operator lacks.
const (
	resourceDefinition = "../../../operator/chart/crds/pelorusdb.github.io_pelorusclusters.yaml"
	resourceConversion = "../../../operator/internal/manifest/cluster.go"
)

// resourceSchema is the part of an OpenAPI schema that names properties.
type resourceSchema struct {
	Properties map[string]resourceSchema
	Items      *resourceSchema
}

// property finds a key such as "trash_period" under its name in Kubernetes, "trashPeriod".
func (s resourceSchema) property(key string) (resourceSchema, bool) {
	for name, property := range s.Properties {
		if !strings.EqualFold(name, strings.ReplaceAll(key, "_", "")) {
			continue
		}
		if property.Items != nil {
			return *property.Items, true
		}
		return property, true
	}
	return resourceSchema{}, false
}

func TestOperatorHasEveryKey(t *testing.T) {
	// The image decides the release and the server, and the operator reads no local files.
	notInResource := []string{"release", "keyspaces.restore.server_version", "keyspaces.schema", "keyspaces.vschema"}
	// The operator runs these processes itself, so the control nodes must not count them.
	notPassedOn := []string{"gateways", "controls"}
	passedOn := fieldsSetByOperator(t)

	var check func(prefix string, part reflect.Type, schema resourceSchema)
	check = func(prefix string, part reflect.Type, schema resourceSchema) {
		for field := range part.Fields() {
			key, _, _ := strings.Cut(field.Tag.Get("yaml"), ",")
			path := prefix + key
			if !field.IsExported() || slices.Contains(notInResource, path) {
				continue
			}
			property, found := schema.property(key)
			if !found {
				t.Errorf("the resource lacks the key %s: add it to operator/api, and run make generate-operator", path)
			}
			if !passedOn[part.Name()+"."+field.Name] && !slices.Contains(notPassedOn, path) {
				t.Errorf("the operator does not pass on the key %s: set it in %s", path, resourceConversion)
			}
			inner := field.Type
			if inner.Kind() == reflect.Slice {
				inner = inner.Elem()
			}
			if inner.Kind() == reflect.Struct && inner != reflect.TypeFor[Shards]() {
				check(path+".", inner, property)
			}
		}
	}
	check("", reflect.TypeFor[Spec](), resourceSpec(t))
}

// resourceSpec returns the schema of a PelorusCluster's "spec".
func resourceSpec(t *testing.T) resourceSchema {
	t.Helper()
	text, err := os.ReadFile(resourceDefinition)
	if err != nil {
		t.Fatal(err)
	}
	var definition struct {
		Spec struct {
			Versions []struct {
				Schema map[string]resourceSchema
			}
		}
	}
	if err := yaml.Unmarshal(text, &definition); err != nil {
		t.Fatal(err)
	}
	return definition.Spec.Versions[0].Schema["openAPIV3Schema"].Properties["spec"]
}

// fieldsSetByOperator returns the fields of this package, such as "Keyspace.Name", that the
// operator sets in a literal or assigns to a variable that a literal initialized.
func fieldsSetByOperator(t *testing.T) map[string]bool {
	t.Helper()
	file, err := parser.ParseFile(token.NewFileSet(), resourceConversion, nil, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	set, variableTypes := map[string]bool{}, map[string]string{}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.CompositeLit:
			for _, element := range node.Elts {
				if pair, ok := element.(*ast.KeyValueExpr); ok {
					set[literalType(node)+"."+identifier(pair.Key)] = true
				}
			}
		case *ast.AssignStmt:
			if field, ok := node.Lhs[0].(*ast.SelectorExpr); ok {
				set[variableTypes[identifier(field.X)]+"."+field.Sel.Name] = true
			} else if name := literalType(node.Rhs[0]); name != "" {
				variableTypes[identifier(node.Lhs[0])] = name
			}
		}
		return true
	})
	return set
}

// literalType returns T for the expressions spec.T{...} and &spec.T{...}, and otherwise "".
func literalType(e ast.Expr) string {
	switch e := e.(type) {
	case *ast.UnaryExpr:
		return literalType(e.X)
	case *ast.CompositeLit:
		if name, ok := e.Type.(*ast.SelectorExpr); ok && identifier(name.X) == "spec" {
			return name.Sel.Name
		}
	}
	return ""
}

func identifier(e ast.Expr) string {
	if name, ok := e.(*ast.Ident); ok {
		return name.Name
	}
	return ""
}
