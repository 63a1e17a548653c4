//! The elements that GlusterFS's XML documents are made of, and how they are written.

use mortar_logic::terminal_text::visible_xml;

/// An element: text or children, or both (then without indentation, as libxml2 writes mixed content).
pub(super) struct Element {
    name: &'static str,
    attributes: Vec<(&'static str, String)>,
    text: Option<String>,
    children: Vec<Self>,
}

/// `<name>text</name>`.
pub(super) fn leaf(name: &'static str, text: impl ToString) -> Element {
    Element { name, attributes: Vec::new(), text: Some(text.to_string()), children: Vec::new() }
}

/// An element of elements; `<name/>` when there are none.
pub(super) fn node(name: &'static str, children: Vec<Element>) -> Element {
    Element { name, attributes: Vec::new(), text: None, children }
}

impl Element {
    pub(super) fn with(mut self, name: &'static str, value: impl ToString) -> Self {
        self.attributes.push((name, value.to_string()));
        self
    }

    pub(super) fn mixed(name: &'static str, text: impl ToString, children: Vec<Self>) -> Self {
        Self { name, attributes: Vec::new(), text: Some(text.to_string()), children }
    }

    /// Writes the element. `indent`: its depth, or `None` inside mixed content, which is not indented.
    fn write(&self, out: &mut String, indent: Option<usize>) {
        let pad = indent.map(|depth| "  ".repeat(depth)).unwrap_or_default();
        let end = if indent.is_some() { "\n" } else { "" };
        out.push_str(&format!("{pad}<{}", self.name));
        for (name, value) in &self.attributes {
            out.push_str(&format!(" {name}=\"{}\"", escape(value.as_str())));
        }
        let text = self.text.as_deref().unwrap_or_default();
        if text.is_empty() && self.children.is_empty() {
            out.push_str(&format!("/>{end}"));
            return;
        }
        out.push('>');
        out.push_str(&escape(text));
        let inner = if text.is_empty() { indent.map(|depth| depth + 1) } else { None };
        if inner.is_some() {
            out.push('\n');
        }
        for child in &self.children {
            child.write(out, inner);
        }
        if inner.is_some() {
            out.push_str(&pad);
        }
        out.push_str(&format!("</{}>{end}", self.name));
    }
}

fn escape(text: &str) -> String {
    visible_xml(&quick_xml::escape::escape(text))
}

pub(super) fn document(children: Vec<Element>) -> String {
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\" standalone=\"yes\"?>\n");
    node("cliOutput", children).write(&mut out, Some(0));
    out
}

pub(super) fn head(ret: i32, errno: i32, text: &str) -> Vec<Element> {
    vec![leaf("opRet", ret), leaf("opErrno", errno), leaf("opErrstr", text)]
}

pub(super) fn operation(name: &'static str, text: &str) -> Vec<Element> {
    vec![leaf("cliOp", name), leaf("output", text)]
}
